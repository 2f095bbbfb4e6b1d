//! Prints each crash point's result as it arrives, and a table of totals at the end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::points::{Outcome, Point};

pub struct PointResult {
    /// `None` for the final check of a cluster, after its last point.
    pub point: Option<Point>,
    /// The package's outcome, or the failure.
    pub outcome: Result<Outcome, String>,
    pub duration: Duration,
}

impl PointResult {
    /// Reports that blobs were left after a cluster's last point.
    pub fn final_check_failed(error: anyhow::Error) -> Self {
        Self { point: None, outcome: Err(format!("{error:#}")), duration: Duration::ZERO }
    }
}

pub struct Summary {
    started: Instant,
    planned: usize,
    run: usize,
    /// Counts for each operation and victim: READY everywhere, rolled back everywhere, failed.
    rows: BTreeMap<String, [usize; 3]>,
    errors: Vec<String>,
}

impl Summary {
    pub fn of(chosen: &[Point]) -> Self {
        Self {
            started: Instant::now(),
            planned: chosen.len(),
            run: 0,
            rows: BTreeMap::new(),
            errors: Vec::new(),
        }
    }

    /// Counts the result and prints it.
    pub fn add(&mut self, result: PointResult) {
        let Some(point) = result.point else {
            self.errors.extend(result.outcome.err());
            return;
        };
        self.run += 1;
        let (operation, at, step, when, victim, expected) = point;
        let column = match &result.outcome {
            Ok(Outcome::Everywhere) => 0,
            Ok(Outcome::Undone | Outcome::Either) => 1,
            Err(_) => 2,
        };
        self.rows.entry(format!("{operation:?} | {victim:?}")).or_default()[column] += 1;
        let description = match &result.outcome {
            Ok(outcome) => format!("{outcome:?}"),
            Err(error) => format!("FAILED: {error}"),
        };
        let seconds = result.duration.as_secs_f64();
        println!(
            "{:>3} {seconds:5.1} s  {operation:?} {at:?} {step:?} {when:?}, killed {victim:?}, expected {expected:?}: {description}",
            self.run
        );
        if let Err(error) = result.outcome {
            self.errors.push(format!("{point:?}: {error}"));
        }
    }

    pub fn passed(&self) -> bool {
        self.errors.is_empty() && self.run == self.planned && self.planned > 0
    }

    pub fn print(&self) {
        println!(
            "\n| operation | killed | READY everywhere | rolled back everywhere | failed |\n|---|---|---|---|---|"
        );
        for (row, [ready, rolled_back, failed]) in &self.rows {
            println!("| {row} | {ready} | {rolled_back} | {failed} |");
        }
        let (seconds, not_run) = (self.started.elapsed().as_secs(), self.planned - self.run);
        println!("\n{} points run in {seconds} s, {not_run} not run, {} errors", self.run, self.errors.len());
        self.errors.iter().for_each(|error| println!("\n{error}"));
    }
}
