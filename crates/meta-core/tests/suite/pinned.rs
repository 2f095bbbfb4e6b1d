//! Tests the export of a *pinned* state, a point-in-time view that later writes do not change. The export yields each
//! version of each key with an *index*: its position among the writes of its revision (etcd's sub-revision). The order
//! must be by revision and then by index, for any *window*: the number of versions that the export sorts at a time.

use meta_types::{Command, KeyValue};
use proptest::prelude::*;

use crate::rig::Rig;
use crate::strategies::command;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_export_yields_the_keys_at_the_compaction_and_then_every_later_event(
        commands_before in prop::collection::vec(command(), 0..80),
        commands_after in prop::collection::vec(command(), 0..20),
        window in 1..20usize,
    ) {
        let mut rig = Rig::new();
        commands_before.into_iter().for_each(|command| drop(rig.outcome(command)));
        // Expect the versions that survived the compaction, and then all events from the compact revision on.
        let compacted = rig.core.compact_revision();
        let at_compaction = meta_types::RangeRequest {
            range: meta_types::KeyRange { key: "\0".into(), end: "\0".into() }, // All keys.
            revision: compacted.max(1),
            ..Default::default()
        };
        let survivors = rig.core.range(&at_compaction).unwrap().kvs;
        let mut survivors: Vec<KeyValue> =
            survivors.iter().filter(|kv| kv.mod_revision < compacted).map(|kv| KeyValue::clone(kv)).collect();
        let history = rig.core.history(compacted, usize::MAX).unwrap();
        let events = history.iter().flat_map(|revision| revision.events.iter().zip(0..));
        let events: Vec<(KeyValue, u64)> = events.map(|(event, index)| (KeyValue::clone(&event.kv), index)).collect();

        let pinned = rig.core.pin();
        commands_after.into_iter().for_each(|command| drop(rig.outcome(command)));
        let versions: Vec<_> = pinned.versions_in_windows(window).map(Result::unwrap).collect();
        prop_assert!(pinned.is_sound()); // Recomputes the hashes.
        prop_assert!(versions.is_sorted_by(|a, b| (a.0.mod_revision, a.1) < (b.0.mod_revision, b.1)));
        prop_assert_eq!(&versions[survivors.len()..], &events[..]);
        let mut found: Vec<_> = versions[..survivors.len()].iter().map(|(kv, _)| kv.clone()).collect();
        [&mut survivors, &mut found].into_iter().for_each(|kvs| kvs.sort_by(|a, b| a.key.cmp(&b.key)));
        prop_assert_eq!(found, survivors);
    }
}

#[test]
fn restored_versions_of_one_revision_get_distinct_indexes() {
    let restored = crate::increments::restored_by_an_earlier_release(&["c", "a", "b"]); // All at index 0.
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
    let mut rig = Rig::new();
    for id in [-1, i64::MAX, 7, i64::MIN] {
        rig.run(Command::LeaseGrant { id, ttl: 60 }).unwrap();
    }
    assert_eq!(rig.core.pin().leases().collect::<Vec<_>>(), [7, i64::MAX, i64::MIN, -1].map(|id| (id, 60)));
}
