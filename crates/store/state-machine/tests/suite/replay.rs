//! Tests the pages in which a watch reads the history of its key range.

use kv_types::{Command, KeyRange, Op, Revision, Txn};
use state_machine::{Core, Unloaded};

use crate::rig::TestStore;

const PAGE_EVENTS: usize = 8;

fn write(store: &mut TestStore, success: Vec<Op>) {
    store.run(Command::Txn(Txn { success, ..Txn::default() })).unwrap();
}

/// Returns the number of pages that the history of `range` takes. Asserts that they have exactly its events.
fn pages(core: &Core, range: &KeyRange, from: Revision) -> usize {
    let (mut next, mut pages, mut events) = (from, 0, Vec::new());
    while next <= core.revision() {
        let page = core.history_in_memory(range, next, PAGE_EVENTS, &mut Unloaded::default()).unwrap();
        assert!(page.last >= next && page.revisions.iter().all(|revision| revision.revision <= page.last));
        events.extend(page.revisions.iter().flat_map(|revision| revision.events.to_vec()));
        next = page.last + 1;
        pages += 1;
    }
    let all = core.history(from, usize::MAX).unwrap();
    let all = all.iter().flat_map(|revision| revision.events.to_vec());
    assert_eq!(events, all.filter(|event| range.contains(&event.kv.key)).collect::<Vec<_>>(), "{range:?}");
    pages
}

#[test]
fn a_range_that_rarely_changes_takes_one_page_however_long_the_history_is() {
    let mut store = TestStore::new();
    write(&mut store, (0..100).map(|key| Op::put(format!("quiet/{key}"), "old")).collect());
    for round in 0..20 {
        write(&mut store, (0..100).map(|key| Op::put(format!("busy/{round}/{key}"), "")).collect());
    }
    write(&mut store, vec![Op::put("quiet/7", "new"), Op::put("busy", ""), Op::delete("quiet/1")]);
    for range in [KeyRange::one("quiet/7"), KeyRange::one("none"), KeyRange::prefix("quiet/")] {
        assert_eq!(pages(&store.core, &range, 3), 1, "{range:?}");
    }
    assert!(pages(&store.core, &KeyRange::prefix("busy/"), 3) >= 20);
}

#[test]
fn merging_keys_and_scanning_the_history_find_the_same_events() {
    let mut store = TestStore::new();
    let key = |number: usize| format!("{:03}", number % 400);
    for round in 0..300 {
        let puts = [Op::put(key(round * 7 + 2), "a"), Op::put(key(round * 7), "b")];
        write(&mut store, puts.into_iter().chain([Op::delete(key(round * 7 + 330))]).collect());
    }
    store.run(Command::Compact(50)).unwrap();
    let between = |from, to| KeyRange::between(key(from), key(to));
    for range in [KeyRange::one(key(2)), between(0, 6), between(0, 12), between(0, 300), KeyRange::prefix("")]
    {
        for from in [50, 51, 200, 301] {
            pages(&store.core, &range, from);
        }
    }
}
