//! Medians, and their ratios beside what is wanted.

use std::{collections::BTreeMap, fmt::Write as _};

use serde_json::Value;

use super::peers::{BASELINE, ETCD};
use super::works::{Beside, WORKS, Wanted, Work};

/// What a figure is called, and what its unit is.
const FIGURES: [(&str, &str); 6] = [
    ("pause_ms", "until the next write, ms"),
    ("cpu_us", "server CPU, us"),
    ("a_second", "a second"),
    ("p50_us", "p50, us"),
    ("p99_us", "p99, us"),
    ("written_bytes", "bytes written by all"),
];

/// A Markdown table: a line for each bound that could be looked at.
pub fn table(rows: &[Value]) -> String {
    let mut table = String::from(
        "| work | replicas | figure | metastore | beside | ratio | rounds | wanted | |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    for work in WORKS {
        for wanted in work.wanted {
            let rows = Rows { rows, work: work.name(), figure: wanted.figure };
            if let Some(line) = line(&rows, wanted) {
                // Writing into a string cannot fail.
                let _ = writeln!(table, "{line}");
            }
        }
    }
    table
}

/// A table of the ratios to another build. Their range over the rounds shows the noise. It is empty without a baseline.
pub fn beside_baseline(rows: &[Value]) -> String {
    let line = |work: &Work, wanted: &Wanted| {
        let Wanted { members, figure, .. } = *wanted;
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
    let mut lines: Vec<_> =
        WORKS.iter().flat_map(|work| work.wanted.iter().filter_map(|wanted| line(work, wanted))).collect();
    lines.dedup();
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "\n| work | replicas | figure | metastore | ratio to the baseline | range |\n|---|---|---|---|---|---|\n{}",
        lines.concat()
    )
}

/// The table's line for a work that was asked for and had no quiet round: its bounds must not go unnoticed.
pub fn missing(rows: &[Value], work: &Work, members: usize) -> Option<String> {
    let name = work.name();
    let is_measured = rows.iter().any(|row| row["work"] == *name && row["members"] == members);
    (!is_measured).then(|| format!("| {name} | {members} | | | | | 0 | | **no quiet round** |\n"))
}

fn line(rows: &Rows<'_>, wanted: &Wanted) -> Option<String> {
    let ours = rows.of("metastore", wanted.members);
    // The floor is one process, whoever is compared with it.
    let (name, members) = match wanted.beside {
        Beside::Etcd => (ETCD, wanted.members),
        Beside::Bare => ("bare", 1),
        Beside::GroupCommit => ("group-commit", 1),
    };
    let theirs = rows.of(name, members);
    let ratios = ratios(&ours, &theirs);
    let rounds = ratios.len();
    let (ratio, theirs) = (median(ratios)?, median(theirs.into_values().collect())?);
    let higher_is_better = wanted.figure == "a_second";
    let (word, met) = if higher_is_better {
        ("at least", ratio >= wanted.ratio)
    } else {
        ("at most", ratio <= wanted.ratio)
    };
    let figure =
        FIGURES.iter().find(|(name, _)| *name == wanted.figure).map_or(wanted.figure, |(_, told)| told);
    let (ours, members, bound) = (median(ours.into_values().collect())?, wanted.members, wanted.ratio);
    let (work, verdict) = (&rows.work, if met { "met" } else { "**not met**" });
    Some(format!(
        "| {work} | {members} | {figure} | {ours:.0} | {name} {theirs:.0} | {ratio:.2} | {rounds} | {word} {bound:.2} | {verdict} |"
    ))
}

/// One figure of one work.
struct Rows<'a> {
    rows: &'a [Value],
    work: String,
    figure: &'static str,
}

impl Rows<'_> {
    /// By round.
    fn of(&self, server: &str, members: usize) -> BTreeMap<u64, f64> {
        let is_one =
            |row: &&Value| row["work"] == *self.work && row["server"] == server && row["members"] == members;
        let value = |row: &Value| Some((row["round"].as_u64()?, row[self.figure].as_f64()?));
        self.rows.iter().filter(is_one).filter_map(value).collect()
    }
}

/// Of each round that both have: what one round has of the machine, another may not have.
fn ratios(ours: &BTreeMap<u64, f64>, theirs: &BTreeMap<u64, f64>) -> Vec<f64> {
    ours.iter().filter_map(|(round, ours)| Some(ours / theirs.get(round)?)).collect()
}

/// The upper one of two.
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
        let work = &WORKS[0];
        let rows = [json!({"work": work.name(), "members": 1})];
        assert_eq!(missing(&rows, work, 1), None);
        assert!(missing(&rows, work, 3).unwrap().ends_with("| 0 | | **no quiet round** |\n"));
    }

    /// The machine is ten times slower in the second round.
    #[test]
    fn each_round_is_compared_with_itself_and_with_the_reference_etcd() {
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
