//! Implements `cargo xtask prove --controls`, the mutation test of the simulator. It enables one injected bug (a "control") at a
//! time. One of the bug's expected checkers must report a violation within the bug's budget of seeds.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context as _, bail};
use serde_json::Value;

use super::{seed, table_cell};
use crate::tools;

/// An injected bug, as the simulator lists it. One of `checkers` must catch it within `max_seeds` seeds.
struct InjectedBug {
    name: String,
    checkers: Vec<String>,
    max_seeds: u64,
    likely_seed: Option<u64>, // A seed that is expected to catch the bug.
}

struct Caught {
    seeds_tried: u64,
    seed: u64,
    violation: String,
}

/// Tests every bug, or the one that `only` names, on `jobs` threads. Returns the number of bugs, or fails if one is not caught.
pub(crate) fn run(binary: &Path, first_seed: u64, only: Option<&str>, jobs: usize) -> anyhow::Result<usize> {
    let mut bugs = list_bugs(binary)?;
    bugs.retain(|bug| only.is_none_or(|only| bug.name == only));
    if bugs.is_empty() {
        bail!("no injected bug has that name");
    }
    println!("| known bug | caught at seed | seeds it took, of | by |\n|---|---|---|---|");
    let started = Instant::now();
    let missed = Mutex::new(Vec::new());
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let InjectedBug { name, max_seeds, .. } = bug;
                    match find_violation(binary, first_seed, bug) {
                        Ok(Caught { seeds_tried, seed, violation }) => {
                            println!("| {name} | {seed} | {seeds_tried}, {max_seeds} | {violation} |");
                        }
                        Err(reason) => {
                            println!("| {name} | not caught | {max_seeds} | {reason} |");
                            missed.lock().expect("no worker panicked").push(name.as_str());
                        }
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().expect("no worker panicked");
    let caught = bugs.len() - missed.len();
    println!(
        "\ninjected bugs caught: {caught} of {}, {:.0} s\n",
        bugs.len(),
        started.elapsed().as_secs_f64()
    );
    if !missed.is_empty() {
        bail!("not caught: {}", missed.join(", "));
    }
    Ok(caught)
}

fn list_bugs(binary: &Path) -> anyhow::Result<Vec<InjectedBug>> {
    let text = tools::output(std::process::Command::new(binary).arg("--controls"))?;
    text.lines().map(parse_bug).collect()
}

fn parse_bug(line: &str) -> anyhow::Result<InjectedBug> {
    let value: Value = serde_json::from_str(line).context("parsing the simulator's list of injected bugs")?;
    let checkers = value["by"].as_array().context("an injected bug has no checkers")?;
    Ok(InjectedBug {
        name: value["name"].as_str().context("an injected bug has no name")?.to_owned(),
        checkers: checkers.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect(),
        max_seeds: value["within"].as_u64().context("an injected bug has no seed budget")?,
        likely_seed: value["likely"].as_u64(),
    })
}

fn find_violation(binary: &Path, first_seed: u64, bug: &InjectedBug) -> Result<Caught, String> {
    let mut times_reached = 0;
    let mut other_failures = Vec::new(); // Crashes, hangs and unexpected checkers, which do not count.
    let mut order: Vec<u64> = (first_seed..first_seed + bug.max_seeds).collect();
    order.sort_by_key(|seed| Some(*seed) != bug.likely_seed); // The likely seed comes first.
    for (seeds_tried, seed) in (1..).zip(order) {
        let report = match seed::run_with(binary, seed, None, Some(&bug.name)) {
            Ok(report) => report,
            Err(reason) => {
                other_failures.push(format!("seed {seed}: {reason}"));
                continue;
            }
        };
        times_reached += report["control_passed"].as_u64().unwrap_or(0); // How often the bug's code ran.
        let violations = seed::violations(&report);
        if let Some(violation) = violations.iter().find(|violation| is_reported_by(violation, &bug.checkers))
        {
            return Ok(Caught { seeds_tried, seed, violation: table_cell(violation) });
        }
        other_failures.extend(violations.into_iter().map(|violation| format!("seed {seed}: {violation}")));
    }
    let example = other_failures.first().map_or_else(String::new, |text| table_cell(text));
    Err(format!(
        "the injection point was reached {times_reached} times; other failures: {} ({example})",
        other_failures.len()
    ))
}

/// A violation has the form `CHECKER at TIME: TEXT`.
fn is_reported_by(violation: &str, names: &[String]) -> bool {
    violation.split_once(" at ").is_some_and(|(name, _)| names.iter().any(|checker| checker == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_expected_checker_counts() {
        let names = ["equal-state".to_owned()];
        assert!(is_reported_by("equal-state at 1.5s: differs", &names));
        assert!(!is_reported_by("panic: at equal-state at", &names));
    }
}
