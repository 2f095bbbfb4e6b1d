//! Tests the export of a *pinned* state, a point-in-time view that later writes do not change. The export yields each
//! version of each key with an *index*: its position among the writes of its revision (etcd's sub-revision). The order
//! must be by revision and then by index, for any *window*: the number of versions that the export sorts at a time.

use kv_types::{Command, KeyValue};
use proptest::prelude::*;

use crate::rig::TestStore;
use crate::strategies::command;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_export_yields_the_keys_at_the_compaction_and_then_every_later_event(
        commands_before in prop::collection::vec(command(), 0..80),
        commands_after in prop::collection::vec(command(), 0..20),
        window in 1..20usize,
    ) {
        let mut store = TestStore::new();
        commands_before.into_iter().for_each(|command| drop(store.outcome_of(command)));
        // Expect the versions that survived the compaction, and then all events from the compact revision on.
        let compacted = store.core.compact_revision();
        let at_compaction = kv_types::RangeRequest {
            range: kv_types::KeyRange { key: "\0".into(), end: "\0".into() }, // All keys.
            revision: compacted.max(1), // Without a compaction `compacted` is 0, which would read the newest state.
            ..Default::default()
        };
        let survivors = store.core.range(&at_compaction).unwrap().kvs;
        let mut survivors: Vec<KeyValue> =
            survivors.iter().filter(|kv| kv.mod_revision < compacted).map(|kv| KeyValue::clone(kv)).collect();
        let history = store.core.history(compacted, usize::MAX).unwrap();
        let events = history.iter().flat_map(|revision| revision.events.iter().zip(0..));
        let events: Vec<(KeyValue, u64)> = events.map(|(event, index)| (KeyValue::clone(&event.kv), index)).collect();

        let pinned = store.core.pin();
        commands_after.into_iter().for_each(|command| drop(store.outcome_of(command)));
        let versions: Vec<_> = pinned.versions_in_windows(window).map(Result::unwrap).collect();
        prop_assert!(pinned.is_sound()); // Recomputes the hashes.
        let order: Vec<_> = versions.iter().map(|(kv, index)| (kv.mod_revision, *index)).collect();
        prop_assert!(order.is_sorted_by(|a, b| a < b));
        prop_assert_eq!(&versions[survivors.len()..], &events[..]);
        let mut found: Vec<_> = versions[..survivors.len()].iter().map(|(kv, _)| kv.clone()).collect();
        survivors.sort_by(|a, b| a.key.cmp(&b.key));
        found.sort_by(|a, b| a.key.cmp(&b.key));
        prop_assert_eq!(found, survivors);
    }
}

#[test]
fn restored_versions_of_one_revision_get_distinct_indexes() {
    // Earlier releases restored all keys in one revision, and gave each of them the index 0.
    let restored = crate::increments::restored_by_an_earlier_release(&["c", "a", "b"]);
    let found: Vec<_> = restored
        .pin()
        .versions_in_windows(1)
        .map(Result::unwrap)
        .map(|(kv, index)| (kv.key, index))
        .collect();
    assert_eq!(found, [("a".into(), 0), ("b".into(), 1), ("c".into(), 2)]);
}

#[test]
fn leases_are_exported_in_the_order_of_their_unsigned_ids() {
    let mut store = TestStore::new();
    for id in [-1, i64::MAX, 7, i64::MIN] {
        store.run(Command::LeaseGrant { id, ttl: 60 }).unwrap();
    }
    let expected_ids_and_ttls = [7, i64::MAX, i64::MIN, -1].map(|id| (id, 60));
    assert_eq!(store.core.pin().leases().collect::<Vec<_>>(), expected_ids_and_ttls);
}
