//! Compares the benchmarks' median results with their targets, and formats them as Markdown tables. Each input row is one
//! measurement of one server in one round. Only "quiet" rounds, which no unrelated process disturbed, have rows.
//! A *target* bounds the ratio of a metric of Metastore to that of a *reference*: etcd, or the stub server `floor`.

use std::{collections::BTreeMap, fmt::Write as _};

use serde_json::Value;

use super::peers::{BASELINE, ETCD};
use super::workloads::{Reference, Target, WORKLOADS, Workload};

/// The JSON field of each metric, and its label in the table.
const METRICS: [(&str, &str); 6] = [
    ("pause_ms", "until the next write, ms"),
    ("cpu_us", "server CPU, us"),
    ("a_second", "a second"), // Operations per second.
    ("p50_us", "p50, us"),
    ("p99_us", "p99, us"),
    ("written_bytes", "bytes written by all"),
];

/// Returns a table with a line for each target that has measurements.
pub(crate) fn table(rows: &[Value]) -> String {
    let mut table = String::from(
        "| work | replicas | figure | metastore | reference | ratio | rounds | wanted | |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    for workload in WORKLOADS {
        for target in workload.targets {
            let rows = Series { rows, workload: workload.name(), metric: target.metric };
            if let Some(line) = target_line(&rows, target) {
                let _ = writeln!(table, "{line}");
            }
        }
    }
    table
}

/// Returns a table of the ratios to the `--baseline` build, or "" without one. The range of the ratios shows the noise.
pub(crate) fn baseline_table(rows: &[Value]) -> String {
    let line = |workload: &Workload, target: &Target| {
        let Target { members, metric, .. } = *target;
        let rows = Series { rows, workload: workload.name(), metric };
        let ours = rows.by_round("metastore", members);
        let mut sorted_ratios = ratios(&ours, &rows.by_round(BASELINE, members));
        sorted_ratios.sort_by(f64::total_cmp);
        let range = format!("{:.2} to {:.2}", sorted_ratios.first()?, sorted_ratios.last()?);
        let ours = median(ours.into_values().collect())?;
        let (name, ratio) = (&rows.workload, median(sorted_ratios)?);
        Some(format!("| {name} | {members} | {metric} | {ours:.0} | {ratio:.2} | {range} |\n"))
    };
    let lines_of = |workload: &Workload| {
        workload.targets.iter().filter_map(|target| line(workload, target)).collect::<Vec<_>>()
    };
    let mut lines: Vec<_> = WORKLOADS.iter().flat_map(lines_of).collect();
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
pub(crate) fn missing(rows: &[Value], workload: &Workload, members: usize) -> Option<String> {
    let name = workload.name();
    let is_measured = rows.iter().any(|row| row["work"] == *name && row["members"] == members);
    (!is_measured).then(|| format!("| {name} | {members} | | | | | 0 | | **no quiet round** |\n"))
}

fn target_line(rows: &Series<'_>, target: &Target) -> Option<String> {
    let ours = rows.by_round("metastore", target.members);
    // "bare" and "group-commit" are the modes of `floor`, which is one process whatever the size of Metastore's cluster.
    let (name, members) = match target.reference {
        Reference::Etcd => (ETCD, target.members),
        Reference::Bare => ("bare", 1),
        Reference::GroupCommit => ("group-commit", 1),
    };
    let theirs = rows.by_round(name, members);
    let ratios = ratios(&ours, &theirs);
    let rounds = ratios.len();
    let (ratio, theirs) = (median(ratios)?, median(theirs.into_values().collect())?);
    let higher_is_better = target.metric == "a_second";
    let relation = if higher_is_better { "at least" } else { "at most" };
    let met = if higher_is_better { ratio >= target.ratio } else { ratio <= target.ratio };
    let metric =
        METRICS.iter().find(|(name, _)| *name == target.metric).map_or(target.metric, |(_, label)| label);
    let (ours, members, bound) = (median(ours.into_values().collect())?, target.members, target.ratio);
    let (workload, verdict) = (&rows.workload, if met { "met" } else { "**not met**" });
    Some(format!(
        "| {workload} | {members} | {metric} | {ours:.0} | {name} {theirs:.0} | {ratio:.2} | {rounds} | {relation} {bound:.2} | {verdict} |"
    ))
}

struct Series<'a> {
    rows: &'a [Value],
    workload: String,
    metric: &'static str,
}

impl Series<'_> {
    fn by_round(&self, server: &str, members: usize) -> BTreeMap<u64, f64> {
        let is_match = |row: &&Value| row["server"] == server && row["members"] == members;
        let rows = self.rows.iter().filter(|row| row["work"] == *self.workload);
        let value = |row: &Value| Some((row["round"].as_u64()?, row[self.metric].as_f64()?));
        rows.filter(is_match).filter_map(value).collect()
    }
}

/// Returns the ratio within each round that both servers completed, because the machine's speed varies between rounds.
fn ratios(ours: &BTreeMap<u64, f64>, theirs: &BTreeMap<u64, f64>) -> Vec<f64> {
    ours.iter().filter_map(|(round, ours)| Some(ours / theirs.get(round)?)).collect()
}

/// For an even count, returns the upper of the two middle values.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_without_a_quiet_round_is_reported_in_the_table() {
        let workload = &WORKLOADS[0];
        let rows = [json!({"work": workload.name(), "members": 1})];
        assert_eq!(missing(&rows, workload, 1), None);
        assert!(missing(&rows, workload, 3).unwrap().ends_with("| 0 | | **no quiet round** |\n"));
    }

    /// The machine is ten times slower in round 2. `rows[..8]` omits etcd's round 3, so only two rounds have a ratio.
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
        // The columns show the medians 45 (of 30, 300 and 45) and 1000 (of 100 and 1000), and the ratio in 2 rounds.
        let line = "| put-64 | 3 | server CPU, us | 45 | etcd-3.7.3 1000 | 0.30 | 2 | at most 0.33 | met |";
        assert_eq!(table.lines().skip(2).collect::<Vec<_>>(), [line]);
    }
}
