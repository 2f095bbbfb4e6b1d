//! Runs a few seeds of the simulator, which must be deterministic and violate no invariant. `cargo xtask prove` runs hundreds.

use std::process::Command;

/// Runs a seed in its own process, and returns its report.
fn report(seed: u64) -> serde_json::Value {
    let output = Command::new(env!("CARGO_BIN_EXE_prove")).arg(seed.to_string()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "repeat with: cargo xtask prove --seed {seed}\n{text}");
    serde_json::from_str(text.trim()).unwrap_or_else(|e| panic!("seed {seed}: {e}: {text}"))
}

#[test]
fn campaign_the_same_seed_gives_the_same_trace_and_another_seed_a_different_one() {
    // The quick seeds have three replicas and short plans. The repeated seed also has packages, runs and jobs.
    let seeds = testkit::campaign_size([26, 26, 138], [12, 12, 13]);
    let runs = seeds.map(|seed| std::thread::spawn(move || report(seed)));
    let [first, again, other] = runs.map(|run| run.join().unwrap());
    assert_eq!(first, again);
    assert_ne!(first["trace"], other["trace"]);
    assert!(first["steps"].as_u64() > Some(1000), "{first}");
    assert!(first["faults"].as_object().is_some_and(|faults| faults.len() >= 2), "{first}");
}
