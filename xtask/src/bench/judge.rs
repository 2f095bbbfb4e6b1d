//! Compares the median results with their targets, and formats them as Markdown tables.

use std::{collections::BTreeMap, fmt::Write as _};

use serde_json::Value;

use super::peers::{BASELINE, ETCD};
use super::works::{Reference, Target, WORKLOADS, Workload};

/// The JSON field of each metric, and its label in the table.
const METRICS: [(&str, &str); 6] = [
    ("pause_ms", "until the next write, ms"),
    ("cpu_us", "server CPU, us"),
    ("a_second", "a second"),
    ("p50_us", "p50, us"),
    ("p99_us", "p99, us"),
    ("written_bytes", "bytes written by all"),
];

/// Returns a table with a line for each target that has measurements.
pub fn table(rows: &[Value]) -> String {
    let mut table = String::from(
        "| work | replicas | figure | metastore | beside | ratio | rounds | wanted | |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    for work in WORKLOADS {
        for target in work.targets {
            let rows = Rows { rows, work: work.name(), figure: target.figure };
            if let Some(line) = line(&rows, target) {
                // Writing into a string cannot fail.
                let _ = writeln!(table, "{line}");
            }
        }
    }
    table
}

/// A table of the ratios to another build. Their range over the rounds shows the noise. It is empty without a baseline.
pub fn beside_baseline(rows: &[Value]) -> String {
    let line = |work: &Workload, target: &Target| {
        let Target { members, figure, .. } = *target;
        let rows = Rows { rows, work: work.name(), figure };
        let ours = rows.of("metastore", members);
        let mut all = ratios(&ours, &rows.of(BASELINE, members));
        all.sort_by(f64::total_cmp);
        let range = format!("{:.2} to {:.2}", all.first()?, all.last()?);
        let ours = median(ours.into_values().collect())?;
        Some(format!(
            "| {} | {members} | {figure} | {ours:.0} | {:.2} | {range} |\n",
            rows.work,
            median(all)?
        ))
    };
    let mut lines: Vec<_> = WORKLOADS
        .iter()
        .flat_map(|work| work.targets.iter().filter_map(|target| line(work, target)))
        .collect();
    lines.dedup();
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "\n| work | replicas | figure | metastore | ratio to the baseline | range |\n|---|---|---|---|---|---|\n{}",
        lines.concat()
    )
}

/// Returns a line for a requested workload that had no quiet round, so that its unchecked targets are visible.
pub fn missing(rows: &[Value], work: &Workload, members: usize) -> Option<String> {
    let name = work.name();
    let is_measured = rows.iter().any(|row| row["work"] == *name && row["members"] == members);
    (!is_measured).then(|| format!("| {name} | {members} | | | | | 0 | | **no quiet round** |\n"))
}

fn line(rows: &Rows<'_>, target: &Target) -> Option<String> {
    let ours = rows.of("metastore", target.members);
    // `floor` is always one process, whatever the size of the cluster that it is compared with.
    let (name, members) = match target.reference {
        Reference::Etcd => (ETCD, target.members),
        Reference::Bare => ("bare", 1),
        Reference::GroupCommit => ("group-commit", 1),
    };
    let theirs = rows.of(name, members);
    let ratios = ratios(&ours, &theirs);
    let rounds = ratios.len();
    let (ratio, theirs) = (median(ratios)?, median(theirs.into_values().collect())?);
    let higher_is_better = target.figure == "a_second";
    let (word, met) = if higher_is_better {
        ("at least", ratio >= target.ratio)
    } else {
        ("at most", ratio <= target.ratio)
    };
    let figure =
        METRICS.iter().find(|(name, _)| *name == target.figure).map_or(target.figure, |(_, label)| label);
    let (ours, members, bound) = (median(ours.into_values().collect())?, target.members, target.ratio);
    let (work, verdict) = (&rows.work, if met { "met" } else { "**not met**" });
    Some(format!(
        "| {work} | {members} | {figure} | {ours:.0} | {name} {theirs:.0} | {ratio:.2} | {rounds} | {word} {bound:.2} | {verdict} |"
    ))
}

/// The results of one metric of one workload.
struct Rows<'a> {
    rows: &'a [Value],
    work: String,
    figure: &'static str,
}

impl Rows<'_> {
    /// Returns a server's values by round.
    fn of(&self, server: &str, members: usize) -> BTreeMap<u64, f64> {
        let is_match =
            |row: &&Value| row["work"] == *self.work && row["server"] == server && row["members"] == members;
        let value = |row: &Value| Some((row["round"].as_u64()?, row[self.figure].as_f64()?));
        self.rows.iter().filter(is_match).filter_map(value).collect()
    }
}

/// Returns the ratio within each round that both servers completed, because the machine's speed varies between rounds.
fn ratios(ours: &BTreeMap<u64, f64>, theirs: &BTreeMap<u64, f64>) -> Vec<f64> {
    ours.iter().filter_map(|(round, ours)| Some(ours / theirs.get(round)?)).collect()
}

/// For an even count, returns the upper of the two middle values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_work_without_a_quiet_round_has_a_line_that_says_so() {
        let work = &WORKLOADS[0];
        let rows = [json!({"work": work.name(), "members": 1})];
        assert_eq!(missing(&rows, work, 1), None);
        assert!(missing(&rows, work, 3).unwrap().ends_with("| 0 | | **no quiet round** |\n"));
    }

    /// The machine is ten times slower in the second round.
    #[test]
    fn ratios_to_etcd_are_taken_within_each_round() {
        let rows: Vec<Value> = [("metastore", 30.0), ("other", 200.0), ("etcd-3.7.3", 100.0)]
            .into_iter()
            .flat_map(|(server, cpu)| {
                [(1, 1.0), (2, 10.0), (3, 1.5)].map(|(round, slower)| {
                    json!({"round": round, "work": "put-64", "server": server, "members": 3, "cpu_us": cpu * slower})
                })
            })
            .collect();
        let table = table(&rows[..8]);
        let line = "| put-64 | 3 | server CPU, us | 45 | etcd-3.7.3 1000 | 0.30 | 2 | at most 0.33 | met |";
        assert_eq!(table.lines().skip(2).collect::<Vec<_>>(), [line]);
    }
}
