//! Tests that the simulator is deterministic. The `prove` binary simulates a cluster under the faults that a seed
//! selects, and prints a JSON report. Two runs of one seed must print the same report, and no run may violate an
//! invariant.
//!
//! The prefix `campaign_` marks a test that has a quick size, and a full size for `METASTORE_CAMPAIGNS=full`.

use std::process::Command;

/// Runs `prove` for one seed, asserts that it found no violation, and returns its report.
fn run_seed(seed: u64) -> serde_json::Value {
    let output = Command::new(env!("CARGO_BIN_EXE_prove")).arg(seed.to_string()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "repeat with: cargo xtask prove --seed {seed}\n{text}");
    serde_json::from_str(text.trim()).unwrap_or_else(|e| panic!("seed {seed}: {e}: {text}"))
}

#[test]
fn campaign_equal_seeds_give_equal_reports_and_different_seeds_give_different_traces() {
    // Each list has one seed twice, and then another seed. The quick size uses the first list, whose seeds
    // simulate only three replicas for a short time. Seed 26 also exercises the job scheduler.
    let seeds = testkit::campaign_size([26, 26, 138], [12, 12, 13]);
    let runs = seeds.map(|seed| std::thread::spawn(move || run_seed(seed)));
    let [first, repeated, other_seed] = runs.map(|run| run.join().unwrap());
    assert_eq!(first, repeated);
    // "trace" is a hash of all events of the run.
    assert_ne!(first["trace"], other_seed["trace"]);
    // An almost empty run would prove nothing, so require over 1000 simulator steps and two kinds of faults.
    assert!(first["steps"].as_u64() > Some(1000), "{first}");
    assert!(first["faults"].as_object().is_some_and(|faults| faults.len() >= 2), "{first}");
}
