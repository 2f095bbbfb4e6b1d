//! Finds the `SET` statements of a SQL script, and those among them that cannot take effect.

use std::collections::BTreeMap;

use flink_api::config_keys::SAVEPOINT_KEYS;
use flink_api::jar::Script;

use super::foreign_keys::foreign_key_warnings;
use super::placeholders::without_comments;

/// The starts of the keys that a JobManager or a TaskManager reads before any script runs.
const OF_PROCESSES: [&str; 8] = [
    "taskmanager.numberOfTaskSlots",
    "taskmanager.memory.",
    "taskmanager.cpu.",
    "jobmanager.memory.",
    "jobmanager.cpus",
    "jobmanager.standby",
    "env.java.",
    "containerized.",
];
/// The one such key that belongs to a job.
const CONSUMER_WEIGHTS: &str = "taskmanager.memory.managed.consumer-weights";
const MAX_KEY_CHARS: usize = 100;

/// The settings of one script, in its order.
#[derive(Default)]
pub(crate) struct SetStatements {
    file: String,
    all: Vec<Set>,
}

struct Set {
    line: usize,
    key: String,
    value: String,
}

impl SetStatements {
    pub(super) fn of(file: &str, text: &str) -> Self {
        let (text, mut quote) = (without_comments(Script::Sql, text), None);
        let is_end = |character: char| {
            match quote {
                None if "'\"`".contains(character) => quote = Some(character),
                Some(open) if open == character => quote = None,
                _ => {}
            }
            quote.is_none() && character == ';'
        };
        let (mut line, mut all) = (1, Vec::new());
        for statement in text.split(is_end) {
            line += statement.matches('\n').count();
            let statement = statement.trim_start();
            all.extend(Set::parse(statement, line - statement.matches('\n').count()));
        }
        Self { file: file.to_owned(), all }
    }

    pub(crate) fn enables_checkpoints(&self) -> bool {
        self.all.iter().any(|set| set.key == "execution.checkpointing.interval")
    }

    /// Rejects a setting of the application's processes, unless the run has the same.
    pub(super) fn check_application(&self, run: &BTreeMap<String, String>) -> Result<(), String> {
        let differs = |set: &&Set| run.get(&set.key).is_none_or(|value| value.trim() != set.value);
        let Some(set) = self.all.iter().filter(|set| set.is_of_a_process()).find(differs) else {
            return Ok(());
        };
        Err(self.about(set, "cannot take effect, because Flink's processes start before the script: move it to the run's config"))
    }

    pub(crate) fn warnings(&self, is_application: bool) -> Vec<String> {
        let mut warnings = foreign_key_warnings(self.all.iter().map(|set| set.key.as_str()));
        if !is_application && let Some(set) = self.all.iter().find(|set| set.is_of_a_process()) {
            warnings
                .push(self.about(set, "has no effect, because a session cluster sizes its own processes"));
        }
        warnings
    }

    /// Returns a warning for a stateful deployment whose script names a savepoint.
    pub(crate) fn own_savepoint(&self) -> Option<String> {
        let set = self.all.iter().find(|set| SAVEPOINT_KEYS.contains(&set.key.as_str()))?;
        Some(self.about(set, "is never used, and fails a job that has no other state: name the first savepoint in run.savepoint"))
    }

    fn about(&self, set: &Set, predicate: &str) -> String {
        format!("{}: line {}: SET '{}' {predicate}", self.file, set.line, set.key)
    }
}

impl Set {
    fn parse(statement: &str, line: usize) -> Option<Self> {
        let (keyword, rest) = statement.split_at_checked("SET".len())?;
        let (key, value) = rest.split_once('=').filter(|_| keyword.eq_ignore_ascii_case("SET"))?;
        let [key, value] = [key, value].map(|text| text.trim().trim_matches('\'').trim());
        Some(Self { line, key: key.chars().take(MAX_KEY_CHARS).collect(), value: value.to_owned() })
    }

    fn is_of_a_process(&self) -> bool {
        OF_PROCESSES.iter().any(|start| self.key.starts_with(start)) && self.key != CONSUMER_WEIGHTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statements_count() {
        let text = "-- SET 'a' = '1';\nINSERT INTO t VALUES ('it''s; SET b = 2');\r\n\n set c=3;SET\n'd' = 'x;y'; UPDATE t SET e = 5; SET";
        let found = SetStatements::of("job.sql", text)
            .all
            .into_iter()
            .map(|set| format!("{} {} {}", set.line, set.key, set.value));
        assert_eq!(Vec::from_iter(found), ["4 c 3", "4 d x;y"]);
    }

    #[test]
    fn the_size_of_a_process_must_be_the_runs() {
        let script = SetStatements::of(
            "job.sql",
            &format!("SET '{CONSUMER_WEIGHTS}' = 'a:1';\nSET 'taskmanager.numberOfTaskSlots' = '4';"),
        );
        let check = |value: &str| {
            script.check_application(&[("taskmanager.numberOfTaskSlots".into(), value.into())].into())
        };
        assert!(
            check("2")
                .unwrap_err()
                .starts_with("job.sql: line 2: SET 'taskmanager.numberOfTaskSlots' cannot take effect")
        );
        assert_eq!(check("4"), Ok(()));
        assert_eq!((script.warnings(true).len(), script.warnings(false).len()), (0, 1));
    }
}
