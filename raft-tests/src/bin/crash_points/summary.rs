//! Prints each crash point's result as it arrives, and a table of totals at the end. A *point* kills one victim
//! at one step of an operation on a package. The package must end up READY everywhere, or rolled back (`Undone`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::points::{Outcome, Point};

pub(crate) struct PointResult {
    /// `None` for the final check of a cluster, after its last point.
    pub point: Option<Point>,
    /// The package's outcome, or the failure.
    pub outcome: Result<Outcome, String>,
    pub duration: Duration,
}

impl PointResult {
    /// Reports that the nodes still held unused package files after a cluster's last point.
    pub(crate) fn final_check_failed(error: anyhow::Error) -> Self {
        Self { point: None, outcome: Err(format!("{error:#}")), duration: Duration::ZERO }
    }
}

#[derive(Default)]
struct Counts {
    ready: usize,
    rolled_back: usize,
    failed: usize,
}

pub(crate) struct Summary {
    started: Instant,
    planned: usize,
    completed: usize,
    /// One row for each operation and victim.
    rows: BTreeMap<String, Counts>,
    errors: Vec<String>,
}

impl Summary {
    pub(crate) fn new(points: &[Point]) -> Self {
        Self {
            started: Instant::now(),
            planned: points.len(),
            completed: 0,
            rows: BTreeMap::new(),
            errors: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, result: PointResult) {
        let Some(point) = result.point else {
            self.errors.extend(result.outcome.err());
            return;
        };
        self.completed += 1;
        let (operation, paused_node, step, before_or_after, victim, expected) = point;
        let counts = self.rows.entry(format!("{operation:?} | {victim:?}")).or_default();
        match &result.outcome {
            Ok(Outcome::Everywhere) => counts.ready += 1,
            // `Either` cannot occur here: it is only used as an expectation, when both outcomes are legal.
            Ok(Outcome::Undone | Outcome::Either) => counts.rolled_back += 1,
            Err(_) => counts.failed += 1,
        }
        let description = match &result.outcome {
            Ok(outcome) => format!("{outcome:?}"),
            Err(error) => format!("FAILED: {error}"),
        };
        let seconds = result.duration.as_secs_f64();
        println!(
            "{:>3} {seconds:5.1} s  {operation:?} {paused_node:?} {step:?} {before_or_after:?}, killed {victim:?}, expected {expected:?}: {description}",
            self.completed
        );
        if let Err(error) = result.outcome {
            self.errors.push(format!("{point:?}: {error}"));
        }
    }

    pub(crate) fn passed(&self) -> bool {
        self.errors.is_empty() && self.completed == self.planned && self.planned > 0
    }

    pub(crate) fn print(&self) {
        println!(
            "\n| operation | killed | READY everywhere | rolled back everywhere | failed |\n|---|---|---|---|---|"
        );
        for (row, Counts { ready, rolled_back, failed }) in &self.rows {
            println!("| {row} | {ready} | {rolled_back} | {failed} |");
        }
        let (seconds, not_run) = (self.started.elapsed().as_secs(), self.planned - self.completed);
        println!(
            "\n{} points run in {seconds} s, {not_run} not run, {} errors",
            self.completed,
            self.errors.len()
        );
        self.errors.iter().for_each(|error| println!("\n{error}"));
    }
}
