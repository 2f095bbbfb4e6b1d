//! Tests the import of etcd's data. `Builder` takes etcd's MVCC key versions in revision order, and builds a state with
//! the same history. That state must serve the same reads and events as a state that executed the original writes.

use kv_types::limits::MAX_LEASE_TTL_S;
use kv_types::{
    Batch, Command, DeleteRangeRequest, KeyRange, KeyValue, Op, Origin, RangeRequest, Revision, Sequenced,
    Txn,
};
use state_machine::{Builder, Core, EntryPosition};

use crate::rig::{NO_LEASE, first_result};

const NEVER_COMPACTED: Revision = 0;
const NO_HISTORY_LIMIT: u64 = 0;

/// Applies `command` to the state machine as the next log entry, and asserts that it succeeds.
fn apply(core: &mut Core, command: Command) {
    let index = core.applied().map_or(1, |position| position.index + 1);
    let commands = vec![Sequenced { seq: index, command }];
    let batch = Batch { origin: Origin { member: 1, boot: 1 }, low_water: 1, stamp: None, commands };
    assert!(first_result(&core.apply(EntryPosition { index, term: 1 }, batch)).is_ok());
}

/// Returns a state with overwritten, deleted and recreated keys.
fn reference_state() -> Core {
    let mut core = Core::new();
    apply(&mut core, Command::RegisterOrigin); // A proposer must register before its first command.
    for round in 0..8 {
        let success = vec![Op::put(format!("a{}", round % 3), "v".repeat(round)), Op::put("b", "w")];
        apply(&mut core, Command::Txn(Txn { success, ..Txn::default() }));
        if round % 4 == 2 {
            let delete = DeleteRangeRequest { range: KeyRange::prefix("a"), prev_kv: false };
            apply(&mut core, Command::DeleteRange(delete));
        }
    }
    core
}

fn import_reference_state(compact_revision: Revision, history_max_bytes: u64) -> Core {
    let source = reference_state();
    let mut builder = Builder::new(compact_revision, history_max_bytes);
    for revision in source.history(1, usize::MAX).unwrap() {
        revision.events.iter().for_each(|event| builder.version((*event.kv).clone()).unwrap());
    }
    builder.finish(source.revision()).unwrap()
}

fn checkpoint_and_load(core: &Core) -> Core {
    Core::import(core.freeze().step(usize::MAX).into_iter()).unwrap()
}

/// Checks `core` against the reference state, compacted at the same revision.
fn assert_same_history(core: &Core) {
    let mut expected = reference_state();
    if core.compact_revision() > 0 {
        apply(&mut expected, Command::Compact(core.compact_revision()));
    }
    for core in [core, &checkpoint_and_load(core)] {
        assert_eq!(core.live_bytes(), expected.live_bytes());
        assert_eq!(core.history_bytes(), expected.history_bytes());
        for revision in 1..=expected.revision() + 1 {
            let all = RangeRequest { revision, ..RangeRequest::prefix("") };
            assert_eq!(core.range(&all), expected.range(&all), "at {revision}");
            assert_eq!(core.history(revision, usize::MAX), expected.history(revision, usize::MAX));
        }
    }
}

#[test]
fn an_import_with_any_compact_revision_equals_a_store_compacted_there() {
    for compact_revision in 0..=reference_state().revision() {
        let core = import_reference_state(compact_revision, NO_HISTORY_LIMIT);
        assert_eq!(core.compact_revision(), compact_revision);
        assert_same_history(&core);
    }
}

#[test]
fn an_import_compacts_history_that_exceeds_the_size_limit() {
    // The history of the reference state exceeds each of these limits, in bytes.
    for limit in [1, 1_000, 2_000] {
        let core = import_reference_state(NEVER_COMPACTED, limit);
        assert!(core.compact_revision() > 2, "the first write, at revision 2, is compacted");
        // The newest revision is never compacted away, so a limit of 1 byte cannot be met.
        if limit > 1 {
            assert!(core.history_bytes() <= limit);
        }
        assert_same_history(&core);
    }
}

/// Returns the version that creates `key` at `revision`.
fn created_at(key: &'static str, revision: Revision) -> KeyValue {
    let key = key.into();
    KeyValue {
        key,
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: NO_LEASE,
        ..KeyValue::default()
    }
}

#[test]
fn an_import_accepts_a_missing_lease_and_a_key_changed_twice_in_one_revision() {
    let mut builder = Builder::new(NEVER_COMPACTED, NO_HISTORY_LIMIT);
    let deleted = KeyValue { version: 0, create_revision: 0, ..created_at("twice", 2) }; // A tombstone.
    let leased = KeyValue { lease: 7, ..created_at("leased", 2) };
    let with_missing_lease = KeyValue { lease: 8, ..created_at("lease is gone", 3) };
    for kv in [created_at("twice", 2), leased, deleted, with_missing_lease] {
        builder.version(kv).unwrap();
    }
    // Lease 8 is not added, so the import gives it the maximum TTL.
    let (ttl_s, remaining_s) = (60, 10);
    builder.lease(7, ttl_s, remaining_s);
    builder.user("root".into(), None, vec!["root".into()]);
    let (is_enabled, auth_revision, token_key) = (true, 1, [1; 32]);
    builder.auth(is_enabled, auth_revision, token_key);
    let core = checkpoint_and_load(&builder.finish(3).unwrap());
    assert_eq!(core.key_count(), 2);
    let lease = core.lease(7).unwrap();
    assert_eq!(lease.ttl_s, 60);
    assert_eq!(lease.remaining_ms, 10_000);
    assert_eq!(lease.keys.len(), 1);
    assert_eq!(core.lease(8).unwrap().ttl_s, MAX_LEASE_TTL_S);
    assert!(core.auth().is_enabled() && core.auth().users().len() == 1);
}

#[test]
fn an_import_rejects_missing_or_out_of_order_revisions() {
    for (revisions, final_revision) in [
        ([2, 4], 4), // Revision 3 is missing.
        ([3, 2], 3), // Out of order.
        ([2, 3], 4), // The final revision is missing.
    ] {
        let mut builder = Builder::new(NEVER_COMPACTED, NO_HISTORY_LIMIT);
        let added = revisions.into_iter().try_for_each(|revision| builder.version(created_at("k", revision)));
        assert!(added.and_then(|()| builder.finish(final_revision).map(drop)).is_err(), "{revisions:?}");
    }
}
