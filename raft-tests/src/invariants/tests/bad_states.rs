//! Scenarios that violate the invariants of indexes, state, revisions, leases and records.

use std::sync::Arc;
use std::time::Duration;

use meta_client::Snapshot;
use meta_types::KeyValue;
use records::{Scope, View};

use super::super::{LeaseMark, StateMark};
use super::rig::{HASH_PER_ENTRY, Rig, entry};

#[test]
fn purged_beyond_the_checkpoint() {
    let mut rig = Rig::with_entries(3);
    rig.replica(1).checkpoint = 1;
    rig.purge(1, 2, 1);
    rig.assert_violates(&["log-order"]);
}

#[test]
fn a_checkpoint_of_what_is_not_applied() {
    let mut rig = Rig::with_entries(1);
    rig.replica(1).checkpoint = 2;
    rig.assert_violates(&["log-order"]);
}

#[test]
fn applied_before_it_is_committed() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).apply(1, 2);
    rig.assert_violates(&["log-order", "committed-quorum"]);
}

#[test]
fn committed_beyond_the_log() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.commit(3, 2);
    rig.assert_violates(&["log-order"]);
}

#[test]
fn another_entry_applied_at_an_index() {
    let mut rig = Rig::with_entries(1);
    rig.append(3, entry(2, 9)).commit(3, 2).apply(3, 2);
    rig.step();
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2).apply(1, 2);
    rig.assert_violates(&["committed-immutable", "committed-quorum", "state-machine-safety"]);
}

#[test]
fn an_applied_entry_missing_from_the_log() {
    let mut rig = Rig::with_entries(1);
    rig.append(1, entry(2, 1)).append(2, entry(2, 1)).durable(1, 2).durable(2, 2).commit(1, 2);
    rig.commit(3, 2).apply(3, 2);
    rig.assert_violates(&["log-order", "state-machine-safety"]);
}

#[test]
fn monotonic_values_that_decrease() {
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
fn a_term_that_goes_back_at_a_restart() {
    let mut rig = Rig::with_entries(1);
    rig.stop(2).start(2, 0, vec![entry(1, 1)]);
    rig.replica(2).term = 0;
    rig.assert_violates(&["monotonic"]);
}

#[test]
fn another_state_after_the_same_entries() {
    let mut rig = Rig::with_entries(2);
    rig.replica(2).state_hash += 1;
    rig.assert_violates(&["equal-state"]);
    let mut rig = Rig::with_entries(2);
    rig.replica(3).revision += 1;
    rig.assert_violates(&["equal-state"]);
}

#[test]
fn a_different_intermediate_state() {
    let mut rig = Rig::with_entries(2);
    for id in 1..=3 {
        rig.append(id, entry(3, 1)).append(id, entry(4, 1)).durable(id, 4).commit(id, 4);
        rig.apply(id, 3);
        rig.apply(id, 4);
    }
    rig.replica(2).states[0].hash += 1;
    rig.assert_violates(&["equal-state"]);
}

#[test]
fn a_revision_left_out() {
    let mut rig = Rig::with_entries(1);
    for id in 1..=3 {
        rig.append(id, entry(2, 1)).durable(id, 2).commit(id, 2);
        let replica = rig.replica(id);
        let hash = 2 * HASH_PER_ENTRY;
        (replica.applied, replica.revision, replica.state_hash) = (2, 4, hash);
        replica.states.push(StateMark { index: 2, revision: 4, revisions_written: 1, hash });
    }
    rig.assert_violates(&["revisions"]);
}

#[test]
fn a_store_that_does_not_start_at_one() {
    let mut rig = Rig::new();
    rig.replica(1).revision = 0;
    rig.assert_violates(&["revisions"]);
}

#[test]
fn lease_time_faster_than_time() {
    let mut rig = Rig::with_entries(1);
    rig.view.at += Duration::from_secs(1);
    rig.replica(1).lease_time_ms = 1000;
    assert_eq!(rig.step(), []);
    rig.replica(1).lease_time_ms = 1100;
    rig.assert_violates(&["lease-bounds"]);
}

#[test]
fn a_lease_outside_its_ttl_bounds() {
    let mut rig = Rig::with_entries(1);
    rig.replica(1).leases.push(LeaseMark { id: 7, ttl_ms: 2000, remaining_ms: 2000 });
    assert_eq!(rig.step(), []);
    rig.replica(1).leases.push(LeaseMark { id: 7, ttl_ms: 2000, remaining_ms: 2001 });
    rig.assert_violates(&["lease-bounds"]);
    rig.replica(1).leases.push(LeaseMark { id: 8, ttl_ms: 1000, remaining_ms: 1000 });
    rig.assert_violates(&["lease-bounds"]);
}

fn records(revision: i64, kvs: Vec<KeyValue>) -> View {
    let ranges = Scope::everything().and_indexes().ranges().to_vec();
    Snapshot::new(revision, ranges, kvs.into_iter().map(Arc::new)).into()
}

#[test]
fn inconsistent_records() {
    let mut rig = Rig::with_entries(1);
    rig.view.records.push(records(2, Vec::new()));
    assert_eq!(rig.step(), []);
    // A job that does not exist pins a package.
    let key = format!("/icp/pin/lib/1.0/{}", "0".repeat(32));
    let pin = KeyValue { key: key.into(), value: r#"{"v":1,"op":"o"}"#.into(), ..KeyValue::default() };
    rig.view.records.push(records(3, vec![pin]));
    rig.assert_violates(&["records"]);
}

#[test]
fn a_trusted_index_with_an_entry_of_no_job() {
    let pair = |key: &str, value: &'static str| KeyValue {
        key: key.to_owned().into(),
        value: value.into(),
        ..KeyValue::default()
    };
    let entry = pair(&format!("/job-live/{}", "0".repeat(32)), r#"{"v":1}"#);
    let mut rig = Rig::with_entries(1);
    rig.view.records.push(records(2, vec![entry.clone()]));
    assert_eq!(rig.step(), []);
    rig.view.records.push(records(3, vec![entry, pair("/job-index-status/v1", r#"{"v":1,"verified":2}"#)]));
    rig.assert_violates(&["records"]);
}
