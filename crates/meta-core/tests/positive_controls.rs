//! Tests the bugs that can be injected into the state machine to prove that the simulator's checks work. Each test runs
//! one scenario without and with its bug (a `Control`), and asserts that only the second result is wrong.

#[path = "suite/rig.rs"]
#[expect(dead_code, reason = "only the main suite uses all of the fixture")]
mod rig;

use std::sync::Mutex;

use meta_core::Core;
use meta_types::controls::{Control, passed, set};
use meta_types::{Command, PutRequest};
use rig::Rig;

/// Serializes the tests, because an injected bug affects the whole process.
static SERIAL: Mutex<()> = Mutex::new(());

/// Returns the results of `scenario` without and with the bug. Panics if the scenario does not reach the bug.
fn without_and_with<T>(control: Control, scenario: impl Fn() -> T) -> (T, T) {
    let _guard = SERIAL.lock().expect("the lock is not poisoned");
    set(None);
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
        let mut rig = Rig::new();
        let batch = rig.batch(vec![put("k", 0)], None);
        rig.apply(batch.clone());
        let mut frozen = rig.core.freeze(); // Export a checkpoint in chunks of 1 MiB, and load it.
        let chunks = std::iter::from_fn(|| Some(frozen.step(1 << 20)).filter(|chunk| !chunk.is_empty()));
        let mut core = Core::import(chunks.flatten()).expect("the checkpoint is complete");
        core.apply(rig.next_position(), batch); // The duplicate.
        core.revision()
    };
    // The put creates revision 2. Executing it again creates revision 3.
    assert_eq!(without_and_with(Control::DedupForgottenInCheckpoint, revision_after_duplicate), (2, 3));
}

#[test]
fn leases_survive_invalid_expiries_unless_the_bug_skips_their_checks() {
    let lease_survives = || {
        let mut rig = Rig::new();
        rig.run(Command::LeaseGrant { id: 7, ttl: 5 }).expect("the grant succeeds");
        rig.set_lease_time(6_000);
        rig.run(Command::LeaseKeepAlive { ids: vec![7] }).expect("the renewal succeeds");
        // The current leader (term 1) proposed an expiry after the TTL of 5 s, but the renewal was applied first.
        rig.run(Command::LeaseExpire { term: 1, ids: vec![7] }).expect("the expiry is applied");
        let survived_first_expiry = rig.core.lease(7).is_some();
        rig.run(Command::LeaseGrant { id: 8, ttl: 5 }).expect("the grant succeeds");
        rig.set_lease_time(60_000);
        // The second lease's TTL has elapsed, but a deposed leader (term 0) proposed this expiry.
        rig.run(Command::LeaseExpire { term: 0, ids: vec![8] }).expect("the expiry is applied");
        (survived_first_expiry, rig.core.lease(8).is_some())
    };
    let (without, with) = without_and_with(Control::RevokeByDeposedLeader, lease_survives);
    let (survived_both, survived_neither) = ((true, true), (false, false));
    assert_eq!((without, with), (survived_both, survived_neither));
}
