//! Tests the bugs that can be injected into the state machine to prove that the simulator's checks work. Each test runs
//! one scenario without and with its bug (a `Control`), and asserts that only the second result is wrong.

#[path = "suite/rig.rs"]
#[expect(dead_code, reason = "only the main suite uses all of the fixture")]
mod rig;

use std::sync::Mutex;

use kv_types::controls::{Control, passed, set};
use kv_types::{Command, PutRequest};
use rig::{NO_LEASE, TestStore, export_in_chunks};
use state_machine::Core;

/// Serializes the tests, because an injected bug affects the whole process.
static SERIAL: Mutex<()> = Mutex::new(());

/// Returns the results of `scenario` without and with the bug. Panics if the scenario does not reach the bug.
fn without_and_with<T>(control: Control, scenario: impl Fn() -> T) -> (T, T) {
    let _guard = SERIAL.lock().expect("the lock is not poisoned");
    set(None); // Disables all injected bugs.
    let without = scenario();
    set(Some(control));
    let with = scenario();
    let times_bug_was_reached = passed();
    assert!(times_bug_was_reached > 0, "{control}: the scenario did not reach the bug");
    set(None);
    (without, with)
}

fn put(key: &'static str, lease: i64) -> Command {
    Command::Put(PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() })
}

#[test]
fn a_checkpoint_without_dedup_state_executes_a_duplicate() {
    let revision_after_duplicate = || {
        let mut store = TestStore::new();
        let batch = store.batch(vec![put("k", NO_LEASE)]);
        store.apply(batch.clone());
        let mut frozen = store.core.freeze(); // Export a checkpoint in chunks of 1 MiB, and load it.
        let mut core =
            Core::import(export_in_chunks(&mut frozen, 1 << 20)).expect("the checkpoint is complete");
        core.apply(store.next_position(), batch); // The duplicate.
        core.revision()
    };
    let (without, with) = without_and_with(Control::DedupForgottenInCheckpoint, revision_after_duplicate);
    assert_eq!(without, 2, "the put creates revision 2");
    assert_eq!(with, 3, "executing the put again creates revision 3");
}

#[test]
fn leases_survive_invalid_expiries_unless_the_bug_skips_their_checks() {
    let lease_survives = || {
        let mut store = TestStore::new();
        store.run(Command::LeaseGrant { id: 7, ttl: 5 }).expect("the grant succeeds");
        store.set_lease_time_ms(6_000);
        store.run(Command::LeaseKeepAlive { ids: vec![7] }).expect("the renewal succeeds");
        // The current leader (term 1) proposed an expiry after the TTL of 5 s, but the renewal was applied first.
        store.run(Command::LeaseExpire { term: 1, ids: vec![7] }).expect("the expiry is applied");
        let survived_first_expiry = store.core.lease(7).is_some();
        store.run(Command::LeaseGrant { id: 8, ttl: 5 }).expect("the grant succeeds");
        store.set_lease_time_ms(60_000);
        // The second lease's TTL has elapsed, but a deposed leader (term 0) proposed this expiry.
        store.run(Command::LeaseExpire { term: 0, ids: vec![8] }).expect("the expiry is applied");
        (survived_first_expiry, store.core.lease(8).is_some())
    };
    let (without, with) = without_and_with(Control::RevokeByDeposedLeader, lease_survives);
    let (survived_both, survived_neither) = ((true, true), (false, false));
    assert_eq!(without, survived_both);
    assert_eq!(with, survived_neither);
}
