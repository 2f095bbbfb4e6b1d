//! Tests the invariants of indexes, state, revisions, leases and records: each test scripts a violation.
//! `Rig::with_entries(n)` creates three fake replicas that have applied `n` entries; replica 1 leads term 1. Methods
//! take a replica id first: `append(id, entry(index, term))`, `start(id, checkpoint_index, recovered_log)`,
//! `purge(id, up_to_index, term)`, and `durable`, `commit` and `apply` with `(id, index)`. `step()` returns the violations
//! of the current state. The store starts at revision 1, and each applied entry adds one revision.

use std::sync::Arc;
use std::time::Duration;

use kv_client::Snapshot;
use kv_types::KeyValue;
use records::{Scope, View};

use super::super::LeaseMark;
use super::rig::{HASH_PER_ENTRY, Rig, entry};

#[test]
fn a_purge_beyond_the_checkpoint_is_reported() {
    let mut rig = Rig::with_entries(3);
    rig.replica(1).checkpoint = 1;
    rig.purge(1, 2, 1);
    rig.assert_violates(&["log-order"]);
}

#[test]
fn a_checkpoint_beyond_the_applied_index_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.replica(1).checkpoint = 2;
    rig.assert_violates(&["log-order"]);
}

#[test]
fn applying_an_uncommitted_entry_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).apply(1, 2);
    rig.assert_violates(&["log-order", "committed-quorum"]);
}

#[test]
fn a_commit_index_beyond_the_log_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.commit(3, 2); // Replica 3 does not have entry 2.
    rig.assert_violates(&["log-order"]);
}

#[test]
fn different_entries_applied_at_one_index_are_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(3, entry(2, 9)).commit(3, 2).apply(3, 2);
    rig.step(); // Ignores the violations of replica 3's commit without a quorum.
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    rig.assert_violates(&["committed-immutable", "committed-quorum", "state-machine-safety"]);
}

#[test]
fn an_applied_entry_missing_from_the_log_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.commit(3, 2).apply(3, 2);
    rig.assert_violates(&["log-order", "state-machine-safety"]);
}

#[test]
fn a_decreasing_term_lease_time_applied_index_or_checkpoint_is_reported() {
    let mut rig = Rig::with_entries(2);
    rig.replica(2).term = 0;
    rig.assert_violates(&["monotonic"]);

    let mut rig = Rig::with_entries(2);
    rig.replica(2).lease_time_ms = 5;
    assert_eq!(rig.step(), []);
    rig.replica(2).lease_time_ms = 4;
    rig.assert_violates(&["monotonic"]);

    let mut rig = Rig::with_entries(2);
    let replica = rig.replica(2);
    (replica.applied, replica.revision, replica.state_hash) = (1, 2, HASH_PER_ENTRY);
    rig.assert_violates(&["monotonic"]);

    let mut rig = Rig::with_entries(2);
    rig.replica(2).checkpoint = 2;
    assert_eq!(rig.step(), []);
    rig.replica(2).checkpoint = 1;
    rig.assert_violates(&["monotonic"]);
}

#[test]
fn a_term_that_decreases_at_a_restart_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.stop(2).start(2, 0, vec![entry(1, 1)]);
    rig.replica(2).term = 0;
    rig.assert_violates(&["monotonic"]);
}

#[test]
fn different_states_after_the_same_entries_are_reported() {
    let mut rig = Rig::with_entries(2);
    rig.replica(2).state_hash += 1;
    rig.assert_violates(&["equal-state"]);
    let mut rig = Rig::with_entries(2);
    rig.replica(3).revision += 1;
    rig.assert_violates(&["equal-state"]);
}

#[test]
fn a_store_that_starts_below_revision_one_is_reported() {
    let mut rig = Rig::new();
    rig.replica(1).revision = 0;
    rig.assert_violates(&["revisions"]);
}

#[test]
fn a_lease_clock_that_runs_faster_than_real_time_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.view.at += Duration::from_secs(1);
    rig.replica(1).lease_time_ms = 1000;
    assert_eq!(rig.step(), []);
    rig.replica(1).lease_time_ms = 1100; // Only 10 ms have passed since the last step.
    rig.assert_violates(&["lease-bounds"]);
}

#[test]
fn a_lease_that_exceeds_its_ttl_or_has_too_short_a_ttl_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.replica(1).leases.push(LeaseMark { id: 7, ttl_ms: 2000, remaining_ms: 2000 });
    assert_eq!(rig.step(), []);
    rig.replica(1).leases.push(LeaseMark { id: 7, ttl_ms: 2000, remaining_ms: 2001 });
    rig.assert_violates(&["lease-bounds"]);
    rig.replica(1).leases.push(LeaseMark { id: 8, ttl_ms: 1000, remaining_ms: 1000 }); // Minimum: 2 s.
    rig.assert_violates(&["lease-bounds"]);
}

fn scheduler_view(revision: i64, kvs: Vec<KeyValue>) -> View {
    let ranges = Scope::everything().and_indexes().ranges().to_vec();
    Snapshot::new(revision, ranges, kvs.into_iter().map(Arc::new)).into()
}

#[test]
fn a_package_pinned_by_a_missing_job_is_reported() {
    let mut rig = Rig::with_entries(1);
    rig.view.records.push(scheduler_view(2, Vec::new()));
    assert_eq!(rig.step(), []);
    // A pin records that a job uses a package, here `lib` 1.0. The job with the id 00...0 has no record.
    let key = format!("/icp/pin/lib/1.0/{}", "0".repeat(32));
    let pin = KeyValue { key: key.into(), value: r#"{"v":1,"op":"o"}"#.into(), ..KeyValue::default() };
    rig.view.records.push(scheduler_view(3, vec![pin]));
    rig.assert_violates(&["records"]);
}

#[test]
fn an_index_entry_of_a_missing_job_is_reported_once_the_index_is_marked_verified() {
    let pair = |key: &str, value: &'static str| KeyValue {
        key: key.to_owned().into(),
        value: value.into(),
        ..KeyValue::default()
    };
    // `/job-live/` indexes the jobs that have not ended. `/job-index-status/v1` marks the index as verified.
    let entry = pair(&format!("/job-live/{}", "0".repeat(32)), r#"{"v":1}"#);
    let mut rig = Rig::with_entries(1);
    rig.view.records.push(scheduler_view(2, vec![entry.clone()]));
    assert_eq!(rig.step(), []);
    let verified = pair("/job-index-status/v1", r#"{"v":1,"verified":2}"#);
    rig.view.records.push(scheduler_view(3, vec![entry, verified]));
    rig.assert_violates(&["records"]);
}
