//! Tests that the history checkers report no false positives. The simulator's random clients run against `OneCore`, a
//! correct store without Raft whose reads and writes fail at random. `OneCore` knows the exact time of each commit, so
//! the lease checker runs with no tolerance (`slack`). Runs two seeds, or eight with `METASTORE_CAMPAIGNS=full`.

use std::sync::Arc;
use std::time::Duration;

use kv_client::Kv;
use raft_tests::checkers::{Evidence, LeaseRules, Limits, Recorded, Replay, check_all, final_state};
use raft_tests::history::{Clock, Recorder};
use raft_tests::workload::one_core::OneCore;
use raft_tests::workload::{Env, Options, Stage, Truth, WorkloadRng, run};
use tokio::sync::watch;

const WRITE_FAULT_ONE_IN: usize = 25;
const READ_FAULT_ONE_IN: usize = 15;

/// Runs and checks one seed. Returns the counts that show whether the checkers had anything to check.
async fn check_seed(seed: u64) -> [u64; 7] {
    let clock = Clock::start();
    let recorder = Recorder::new();
    let (stage, stage_receiver) = watch::channel(Stage::Faults);
    let store =
        OneCore::new(clock, WorkloadRng::new(seed), WRITE_FAULT_ONE_IN).with_read_faults(READ_FAULT_ONE_IN);
    let kv: Arc<dyn Kv> = Arc::new(store.clone());
    let env = Env::new(Arc::new(move |_| kv.clone()), recorder.clone(), clock, stage_receiver, seed);
    let truth = Truth::default(); // The real state of the simulated jobs' processes and package files.

    let advance_stages = async {
        tokio::time::sleep(Duration::from_secs(8)).await;
        stage.send_replace(Stage::Recovery);
        tokio::time::sleep(Duration::from_secs(8)).await;
        stage.send_replace(Stage::Over);
    };
    let first_id = 1; // The id of the first client.
    tokio::select! {
        _ = async { tokio::join!(run(&env, &truth, Options::default(), first_id), advance_stages) } => {}
        () = store.expire_leases() => {}
    }
    assert_eq!(truth.findings(), Vec::<String>::new(), "seed {seed}");

    let log = store.log();
    // `final_states` stays empty, or the checkers would expect every event on watches that were stopped mid-stream.
    let (stats, violations) = check_all(&Evidence {
        log: &log,
        history: &recorder.history(),
        final_states: &[],
        recorded: Recorded::All,
        lease_rules: LeaseRules { slack: Duration::ZERO, end: Some(clock.now()) },
        limits: Limits::default(),
    });
    let violations: Vec<String> = violations.iter().map(ToString::to_string).collect();
    assert_eq!(violations, Vec::<String>::new(), "seed {seed}: {stats:#?}");

    assert_eq!(final_state(&Replay::new(&log), &[store.final_state()]), []);
    let counts = [
        stats.ok,
        stats.unknown,
        stats.unknown_committed,
        stats.revisions,
        stats.watch_events,
        stats.run_calls,
        stats.job_starts,
    ];
    println!("seed {seed}: {stats:?}");
    counts.map(|count| count as u64)
}

#[tokio::test(start_paused = true)]
async fn campaign_the_checkers_report_no_violation_on_a_correct_store() {
    let mut counts = [0; 7];
    for seed in 1..=testkit::campaign_size(2, 8) {
        let seed_counts = check_seed(seed).await;
        counts.iter_mut().zip(seed_counts).for_each(|(sum, count)| *sum += count);
    }
    assert!(counts.iter().all(|count| *count > 0), "a kind of event never occurred: {counts:?}");
}
