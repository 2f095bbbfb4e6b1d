//! Reads what the plugin's `GraphReport` says of an application's job, and decides whether a held job may start.
//!
//! A held job fails if no operator takes some of the state, or if the maximum parallelism does not fit. It
//! also fails if a named savepoint is unreadable or has the format of a newer Flink, if the state backend is
//! missing, or if the checkpoint directory is unusable.
//!
//! The state is not compared if the old job has no readable checkpoint or savepoint, or if a script has a
//! statement with a lasting effect before its job. `CREATE ... IF NOT EXISTS` has no such effect if the
//! object exists. Without the comparison, `last-state` assumes that the new job can read the old checkpoint,
//! unless its directory is private.

use job_guard::spec::AttemptDir;
use records::record::{Job, StateCheck, approximate_size};
use serde::Deserialize;

use crate::engine::flink::conf::Setting;
use crate::engine::flink::report_file::ReportFile;

const REPORT: ReportFile = ReportFile { key: "graph.report-file", name: "graph-report" };
/// How many operators one message names. Those with the most state come first.
const NAMED_OPERATORS: usize = 6;
const NOT_CHECKED: &str = "the state is not checked";

/// What a JobManager knows of the job that main() has submitted.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GraphReport {
    /// The slots that the graph needs if they are more than the run's parallelism, or 0.
    pub slots: u32,
    /// True if an operator has asynchronous state, of which Flink takes only native savepoints.
    pub has_async_state: bool,
    /// True if this JobManager cannot read the running job's checkpoints.
    pub needs_savepoint: bool,
    /// Why there is no graph.
    unplanned: Option<String>,
    /// Why the job could not take checkpoints.
    unusable: Option<String>,
    /// True if its script has further statements.
    is_partial: bool,
    state: Option<Comparison>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Comparison {
    Mismatches(Vec<Mismatch>),
    /// No job could read it, for this reason.
    Unreadable(String),
    /// This read of its metadata has failed, for this reason.
    Unchecked(String),
}

/// An operator of the state that the graph cannot restore.
#[derive(Debug, Deserialize)]
struct Mismatch {
    kind: Kind,
    id: String,
    /// Empty if it is not known.
    name: String,
    bytes: u64,
    max_parallelism: u32,
    /// The graph's value that conflicts with `max_parallelism`.
    #[serde(default)]
    wanted: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    NoOperator,
    /// The same, with `allow-non-restored-state`.
    Dropped,
    MaxParallelism,
    Parallelism,
}

/// Returns the settings that ask a JobManager for its report.
pub(super) fn settings(job: &Job, dir: &AttemptDir, state_dir: &str) -> Vec<Setting> {
    if !job.is_application() {
        return Vec::new();
    }
    let check = job.state_check.clone().unwrap_or_default();
    let own = [
        ("state", check.path.unwrap_or_default()),
        ("state-dir", state_dir.to_owned()),
        ("state-is-final", check.is_final.to_string()),
        ("writer-dir", check.writer_dir.map(|path| format!("{state_dir}/{path}")).unwrap_or_default()),
    ];
    let own = own.map(|(key, value)| (format!("high-availability.metastore.graph.{key}"), value));
    own.into_iter().chain([REPORT.setting(dir)]).collect()
}

impl GraphReport {
    /// Reads the disk.
    pub(crate) fn read(dir: &AttemptDir) -> Self {
        let report = REPORT.read(dir).and_then(|text| serde_json::from_str(&text).ok());
        let reason = "Flink's plugin has reported nothing; see the JobManager's log";
        report.unwrap_or_else(|| Self { unplanned: Some(reason.to_owned()), ..Self::default() })
    }

    /// Returns the warnings of a job that may start, or why Flink would not restore its state.
    pub(crate) fn verdict(&self, check: Option<&StateCheck>, is_sql: bool) -> Result<Vec<String>, String> {
        if let Some(reason) = &self.unplanned {
            return Ok(vec![format!("the job's graph is not checked: {reason}")]);
        } else if let Some(reason) = &self.unusable {
            return Err(reason.clone());
        }
        let mut warnings = self.verdict_on_state(check, is_sql)?;
        warnings.extend(self.is_partial.then(|| {
            "of the statements after the script's first job, only the syntax is checked".to_owned()
        }));
        Ok(warnings)
    }

    fn verdict_on_state(&self, check: Option<&StateCheck>, is_sql: bool) -> Result<Vec<String>, String> {
        match &self.state {
            None if check.is_some_and(|check| check.path.is_none()) => {
                Ok(vec![format!("{NOT_CHECKED}: no retained checkpoint or savepoint is known yet")])
            }
            None => Ok(Vec::new()),
            Some(Comparison::Unchecked(cause)) => Ok(vec![format!("{NOT_CHECKED}: {cause}")]),
            Some(Comparison::Unreadable(cause)) => Err(cause.clone()),
            Some(Comparison::Mismatches(all))
                if all.iter().all(|mismatch| mismatch.kind == Kind::Dropped) =>
            {
                Ok(named(all, Kind::Dropped)
                    .iter()
                    .map(|operator| format!("allow-non-restored-state drops the state of {operator}"))
                    .collect())
            }
            Some(Comparison::Mismatches(all)) => Err(rejection(all, is_sql)),
        }
    }
}

fn rejection(all: &[Mismatch], is_sql: bool) -> String {
    let keep = if is_sql {
        "Undo the change of the query or of its parallelism"
    } else {
        "Give each operator its former uid, or its id with setUidHash"
    };
    let kinds = [
        (
            Kind::NoOperator,
            "No operator takes the state of",
            format!("{keep}, or set allow-non-restored-state to drop that state"),
        ),
        (
            Kind::MaxParallelism,
            "The maximum parallelism changes for",
            "Set the former value, or none".to_owned(),
        ),
        (Kind::Parallelism, "The parallelism is too high for", "Lower it".to_owned()),
    ];
    let mut text = "the job cannot restore the state.".to_owned();
    for (kind, problem, remedy) in kinds {
        let operators = named(all, kind);
        if !operators.is_empty() {
            text += &format!(" {problem} {}. {remedy}.", operators.join(", "));
        }
    }
    text + " To start empty, use metactl deployment apply --without-state"
}

fn named(all: &[Mismatch], kind: Kind) -> Vec<String> {
    let mut rest = all.iter().filter(|mismatch| mismatch.kind == kind);
    let mut names = Vec::from_iter(rest.by_ref().take(NAMED_OPERATORS).map(Mismatch::describe));
    let (count, bytes) =
        rest.fold((0, 0), |(count, bytes), mismatch| (count + 1, mismatch.bytes.saturating_add(bytes)));
    if count > 0 {
        names.push(format!("{count} more ({})", approximate_size(bytes)));
    }
    names
}

impl Mismatch {
    fn describe(&self) -> String {
        let Self { id, name, max_parallelism, wanted, .. } = self;
        let detail = match self.kind {
            Kind::NoOperator | Kind::Dropped => format!("id {id}"),
            Kind::MaxParallelism => format!("from {max_parallelism} to {wanted}"),
            Kind::Parallelism => format!("{wanted} with a maximum of {max_parallelism}"),
        };
        let name = if name.is_empty() { "an operator".to_owned() } else { format!("{name:?}") };
        format!("{name} ({}, {detail})", approximate_size(self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn verdict(state: &Value) -> Result<Vec<String>, String> {
        GraphReport::deserialize(json!({ "state": state })).unwrap().verdict(None, false)
    }

    fn mismatch(kind: &str, name: &str) -> Value {
        json!({"kind": kind, "id": "ab", "name": name, "bytes": 1536, "max_parallelism": 128, "wanted": 200})
    }

    #[test]
    fn a_rejection_names_the_operators_their_sizes_and_the_remedies() {
        let all = [
            mismatch("no-operator", "a\nb"),
            mismatch("no-operator", ""),
            mismatch("max-parallelism", "sum"),
        ];
        assert_eq!(
            verdict(&json!({ "mismatches": all })).unwrap_err(),
            "the job cannot restore the state. No operator takes the state of \"a\\nb\" (1.5 KiB, id ab), an operator \
             (1.5 KiB, id ab). Give each operator its former uid, or its id with setUidHash, or set \
             allow-non-restored-state to drop that state. The maximum parallelism changes for \"sum\" (1.5 KiB, from \
             128 to 200). Set the former value, or none. To start empty, use metactl deployment apply --without-state"
        );
    }

    #[test]
    fn dropped_state_is_listed_and_excuses_nothing_else() {
        let warnings = verdict(&json!({"mismatches": vec![mismatch("dropped", "sum"); 8]})).unwrap();
        assert_eq!(warnings[0], "allow-non-restored-state drops the state of \"sum\" (1.5 KiB, id ab)");
        assert_eq!(warnings[6..], ["allow-non-restored-state drops the state of 2 more (3.0 KiB)"]);
        assert!(
            verdict(&json!({"mismatches": [mismatch("dropped", "a"), mismatch("parallelism", "b")]}))
                .is_err()
        );
    }

    #[test]
    fn state_that_cannot_be_read_rejects_nothing() {
        assert_eq!(verdict(&json!({"unchecked": "timeout"})).unwrap(), ["the state is not checked: timeout"]);
        assert_eq!(verdict(&json!({"unreadable": "no such file"})).unwrap_err(), "no such file");
    }
}
