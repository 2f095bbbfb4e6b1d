//! Tests that skewed JobManager clocks do not change how a job's record judges its checkpoints and restarts. A wrong
//! clock must not get a healthy job cancelled. Nor may it conceal that Flink has restored a job from outdated state.
//!
//! A *start* is each time that Flink starts the job's tasks, from a snapshot or from empty state.

use records::JobId;
use records::jobs::{Checkpointing, Continuation, Observed, Report, Restart, Restored, continuation};
use records::record::{Job, StateSnapshot};
use serde_json::json;

/// The savepoint that a job starts from, and its checkpoint id.
const ORIGIN: &str = "s3://savepoints/origin";
const ORIGIN_ID: u64 = 5;
const NOON: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;
/// Checkpoint intervals in milliseconds.
const CHECKPOINTS_ON: u64 = 1000;
const CHECKPOINTS_OFF: u64 = 0;

/// The record of a stateful deployment's job.
struct Tracked {
    record: Job,
}

impl Tracked {
    fn new(origin: Option<&str>, interval_ms: u64) -> Self {
        let program = json!({ "unit": records::PackageId::new("p", "1").unwrap(), "op": "op" });
        let spec = json!({
            "name": "Main", "program": program, "jar_file": "a.jar", "parallelism": 1, "savepoint_path": origin,
        });
        let record = json!({
            "trigger": "t", "state": "RUNNING", "admitted_at_ms": 0, "spec": spec, "state_policy": { "is_stateful": true },
        });
        let mut job = Self { record: serde_json::from_value(record).unwrap() };
        job.observe(Observed::Settings(Checkpointing { interval_ms, ..Checkpointing::default() }));
        job
    }

    fn observe(&mut self, seen: Observed) {
        self.record.observe(&JobId::from_random(1), &seen);
    }

    /// Observes a report twice, as successive polls do. Returns the reason to cancel the job if it runs on the wrong
    /// state, and `None` if the job is healthy.
    fn poll(&mut self, report: Report) -> Option<String> {
        self.observe(Observed::Running(report.clone()));
        self.observe(Observed::Running(report));
        self.record.tracking.rejection.clone()
    }
}

fn checkpoint_path(id: u64) -> String {
    format!("s3://checkpoints/{}/chk-{id}", JobId::from_random(1))
}

/// Returns the report of a job that restored the snapshot `id` at `at_ms`.
fn restored(id: u64, at_ms: u64) -> Report {
    let path = if id == ORIGIN_ID { ORIGIN.to_owned() } else { checkpoint_path(id) };
    Report { restored: Some(Restored { id, path, at_ms }), ..Report::default() }
}

/// Returns the report of a job that started from empty state at `at_ms`.
fn empty_since(at_ms: u64) -> Report {
    Report { running_since_ms: Some(at_ms), ..Report::default() }
}

/// Adds the checkpoint `id`, completed at `at_ms`, to a report.
fn with_checkpoint(start: Report, id: u64, at_ms: u64) -> Report {
    let checkpoint = Some(StateSnapshot::new(id, Some(checkpoint_path(id)), at_ms));
    Report { checkpoint, has_triggered: true, ..start }
}

fn with_savepoint(start: Report, id: u64, at_ms: u64) -> Report {
    let savepoints = vec![StateSnapshot::new(id, Some(format!("s3://savepoints/{id}")), at_ms)];
    Report { savepoints, has_triggered: true, ..start }
}

#[test]
fn a_checkpoint_that_is_dated_before_its_start_cancels_no_job() {
    let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_ON);
    assert_eq!(job.poll(with_checkpoint(restored(ORIGIN_ID, NOON), 6, NOON - HOUR)), None);
    assert_eq!(job.poll(with_checkpoint(restored(ORIGIN_ID, NOON), 7, NOON - 2 * HOUR)), None);
}

#[test]
fn a_savepoint_that_is_dated_before_its_start_cancels_no_job() {
    for (origin, start) in [(Some(ORIGIN), restored(ORIGIN_ID, NOON)), (None, empty_since(NOON))] {
        let mut job = Tracked::new(origin, CHECKPOINTS_OFF);
        job.poll(start.clone());
        assert_eq!(job.poll(with_savepoint(start, 6, NOON - HOUR)), None);
    }
}

#[test]
fn a_restore_of_older_state_is_detected_although_the_job_managers_clock_is_behind() {
    // The job completes checkpoint 10. A JobManager whose clock is an hour behind then restarts it: from empty state, from
    // the original savepoint, or from that savepoint with a new checkpoint already taken.
    let wrong = restored(ORIGIN_ID, NOON - HOUR);
    for report in [empty_since(NOON - HOUR), wrong.clone(), with_checkpoint(wrong, 11, NOON - HOUR + 1)] {
        let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_ON);
        job.poll(with_checkpoint(restored(ORIGIN_ID, NOON), 10, NOON + 1));
        assert!(job.poll(report).is_some_and(|reason| reason.ends_with("had completed snapshot 10")));
    }
}

#[test]
fn a_restart_without_checkpoints_is_detected_although_the_clock_jumps_back() {
    let mut job = Tracked::new(None, CHECKPOINTS_OFF);
    job.poll(empty_since(NOON));
    assert!(job.poll(empty_since(NOON - HOUR)).is_some());

    // This job takes savepoint 6, and Flink then restores the older savepoint again.
    let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_OFF);
    job.poll(with_savepoint(restored(ORIGIN_ID, NOON), 6, NOON + 1));
    assert!(job.poll(with_savepoint(restored(ORIGIN_ID, NOON - HOUR), 6, NOON + 1)).is_some());
}

/// A job without a checkpoint would continue from its latest savepoint. Once Flink has restarted the job from its
/// origin, that savepoint is obsolete. The order in which the two were observed decides this, not their dates.
#[test]
fn a_savepoint_stands_in_for_a_checkpoint_until_the_next_start() {
    for (savepoint_ms, restart_ms) in [(NOON - HOUR, NOON + HOUR), (NOON + HOUR, NOON - HOUR)] {
        let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_ON);
        job.poll(restored(ORIGIN_ID, NOON));
        job.poll(with_savepoint(restored(ORIGIN_ID, NOON), 6, savepoint_ms));
        let savepoint = Continuation::Snapshot(Some("s3://savepoints/6".into()));
        assert_eq!(continuation(&job.record, Restart::Cancellation), savepoint);
        job.poll(with_savepoint(restored(ORIGIN_ID, restart_ms), 6, savepoint_ms));
        assert_eq!(continuation(&job.record, Restart::Cancellation), Continuation::Origin);
    }
}

/// Flink restarts the job correctly, from checkpoint 10. A stale report from before that restart then arrives, and must
/// not be taken for a restore of the original savepoint.
#[test]
fn a_stale_report_from_before_a_restart_is_not_state_loss() {
    let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_ON);
    let first = with_checkpoint(restored(ORIGIN_ID, NOON), 10, NOON + 1);
    job.poll(first.clone());
    assert_eq!(job.poll(with_checkpoint(restored(10, NOON + 2), 11, NOON + 3)), None);
    assert_eq!(job.poll(first), None);
}

#[test]
fn a_restore_recorded_by_an_older_node_is_not_state_loss() {
    let mut job = Tracked::new(Some(ORIGIN), CHECKPOINTS_ON);
    job.poll(with_checkpoint(restored(ORIGIN_ID, NOON), 10, NOON + 1));
    // Flink restarts the job from checkpoint 10 while a node of an earlier release owns it. That node records checkpoint
    // 12, but leaves the field that orders starts and snapshots unchanged. The restore must not seem to follow 12.
    let mut record = serde_json::to_value(&job.record).unwrap();
    record["snapshots"]["checkpoint"] = json!(StateSnapshot::new(12, Some(checkpoint_path(12)), NOON + 3));
    job.record = serde_json::from_value(record).unwrap();
    assert_eq!(job.poll(with_checkpoint(restored(10, NOON + 2), 13, NOON + 4)), None);
}

#[test]
fn a_future_dated_failed_stop_does_not_delay_a_drain() {
    let mut job = Tracked::new(None, CHECKPOINTS_OFF);
    // A drain stops the job with a savepoint. That stop fails, and is dated by a clock that is an hour ahead.
    job.observe(Observed::Draining(NOON + HOUR));
    let request_number = 1;
    job.observe(Observed::Completed(request_number, Err("failed".into()), Report::default()));
    job.observe(Observed::Draining(NOON + HOUR + 1));
    assert!(job.record.snapshots.pending().is_none(), "the retry waits for its backoff");
    job.observe(Observed::Draining(NOON));
    assert!(
        job.record.snapshots.pending().is_some(),
        "once the clock is corrected, the stop is retried at once"
    );
}
