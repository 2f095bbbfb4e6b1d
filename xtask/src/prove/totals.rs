//! Sums the simulator's reports of all seeds, and decides whether `cargo xtask prove` passes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;

use super::{seed, table_cell};

/// The report fields that are summed, with their labels.
const SUMMED_FIELDS: [(&str, &str); 9] = [
    ("ok", "operations answered"),
    ("failed", "operations rejected"),
    ("unknown", "operations with unknown outcome"),
    ("histories", "histories checked"),
    ("entries", "log entries replayed"),
    ("leaders", "terms with a leader"),
    ("boots", "starts of replicas"),
    ("steps", "steps, every invariant checked after each"),
    ("virtual_ms", "milliseconds of virtual time"),
];

/// A run of at least this many seeds must reach the two counts below. xtask cannot import them from the simulator.
const COVERAGE_MIN_SEEDS: u64 = 100;
/// The number of variants of `sim::fault::Kind`. Each must take effect.
const FAULT_KINDS: usize = 33;
/// How many kinds of maintenance and membership calls must return a response to the simulated operator.
const OPERATOR_RESPONSE_KINDS: usize = 5;
const SEEDS_PER_PROGRESS_LINE: u64 = 20;

#[derive(Default)]
pub(crate) struct Totals {
    seeds: u64,
    sums: BTreeMap<&'static str, u64>,
    faults: BTreeMap<String, u64>,
    operator_responses: BTreeMap<String, u64>,
    failures: BTreeMap<u64, Vec<String>>, // The violations of each failed seed.
}

impl Totals {
    /// Adds the JSON report of the seed `number`, or the reason why the simulator wrote none.
    pub(crate) fn add(&mut self, number: u64, report: Result<Value, String>) {
        self.seeds += 1;
        let report = match report {
            Ok(report) => report,
            Err(reason) => {
                self.failures.insert(number, vec![reason]);
                return;
            }
        };
        for (key, _) in SUMMED_FIELDS {
            *self.sums.entry(key).or_default() += report[key].as_u64().unwrap_or(0);
        }
        for (counts, key) in [(&mut self.faults, "faults"), (&mut self.operator_responses, "told")] {
            for (kind, count) in report[key].as_object().into_iter().flatten() {
                *counts.entry(kind.clone()).or_default() += count.as_u64().unwrap_or(0);
            }
        }
        let mut violations = seed::violations(&report);
        if report["histories"].as_u64() != Some(1) && violations.is_empty() {
            violations.push("the seed passed without checking a history".to_owned());
        }
        if !violations.is_empty() {
            self.failures.insert(number, violations);
        }
    }

    pub(crate) fn print_progress(&self, elapsed: Duration) {
        if self.seeds.is_multiple_of(SEEDS_PER_PROGRESS_LINE) {
            let failed = self.failures.len();
            eprintln!("{} seeds, {failed} failed, {:.0} s", self.seeds, elapsed.as_secs_f64());
        }
    }

    pub(crate) const fn seeds(&self) -> u64 {
        self.seeds
    }

    /// Fails if a seed failed, if nothing was checked, or if a long run had too few kinds of faults or operator responses.
    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        if !self.failures.is_empty() {
            bail!("seeds failed: {}; replay each with the command printed above", self.failures.len());
        }
        for key in ["histories", "steps", "ok"] {
            if self.sums.get(key).is_none_or(|sum| *sum == 0) {
                bail!("nothing was checked: {} seeds, {key} 0", self.seeds);
            }
        }
        if self.seeds >= COVERAGE_MIN_SEEDS && self.faults.len() < FAULT_KINDS {
            bail!("only {} kinds of faults took effect in {} seeds", self.faults.len(), self.seeds);
        }
        if self.seeds >= COVERAGE_MIN_SEEDS && self.operator_responses.len() < OPERATOR_RESPONSE_KINDS {
            bail!("the only operator responses were {:?} in {} seeds", self.operator_responses, self.seeds);
        }
        Ok(())
    }

    /// The table that a run prints; `TESTING.md` summarizes it.
    pub(crate) fn render(&self, elapsed: Duration) -> String {
        let mut out = String::from("| figure | value |\n|---|---|\n");
        let minutes = elapsed.as_secs_f64() / 60.0;
        let _ = writeln!(out, "| seeds | {} |", self.seeds);
        let _ = writeln!(out, "| seeds a minute | {:.0} |", self.seeds as f64 / minutes);
        for (key, label) in SUMMED_FIELDS {
            let _ = writeln!(out, "| {label} | {} |", self.sums.get(key).unwrap_or(&0));
        }
        for (response, count) in &self.operator_responses {
            let _ = writeln!(out, "| operator responses: {response} | {count} |");
        }
        for (kind, count) in &self.faults {
            let _ = writeln!(out, "| fault {kind} | {count} |");
        }
        let _ = writeln!(out, "| seeds that failed | {} |", self.failures.len());
        for (seed, violations) in &self.failures {
            let first = violations.first().map_or_else(String::new, |text| table_cell(text));
            let _ = writeln!(out, "| seed {seed} | {first} |");
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn passing() -> Value {
        json!({ "ok": 100, "histories": 1, "steps": 1000, "violations": [], "faults": { "Hold": 1 } })
    }

    fn verdict_of(reports: Vec<Result<Value, String>>) -> Result<(), String> {
        let mut totals = Totals::default();
        for (number, report) in (1..).zip(reports) {
            totals.add(number, report);
        }
        totals.verdict().map_err(|error| error.to_string())
    }

    #[test]
    fn a_run_of_passing_seeds_passes() {
        assert_eq!(verdict_of(vec![Ok(passing()), Ok(passing())]), Ok(()));
    }

    #[test]
    fn a_violation_a_missing_report_or_missing_coverage_fails_the_run() {
        let with = |key: &str, value: Value| {
            let mut report = passing();
            report[key] = value;
            vec![Ok(passing()), Ok(report)]
        };
        let failed = |reports| verdict_of(reports).is_err();
        assert!(failed(vec![]), "no seed at all");
        assert!(failed(with("violations", json!(["fault-not-injected at 1s: FullDisk"]))));
        assert!(failed(with("histories", json!(0))), "a run that checked nothing");
        assert!(failed(vec![Ok(passing()), Err("no report within 170 s".into())]));
        assert!(failed((0..COVERAGE_MIN_SEEDS).map(|_| Ok(passing())).collect()), "only one fault kind");
    }
}
