//! Corrupts a valid watch stream, to test that the checkers find a violation of each of etcd's watch guarantees.
//! Findings are named after the guarantees. For example, "bookmarkable" means that progress never passes a missing event.

use kv_types::{Event, KeyRange, Op, Txn};

use super::scenario::{Scenario, delete, modify_kv, put};
use crate::history::{Input, WatchHistory, WatchMessage, WatchResponse};

/// Watches `a/` from revision 3. Responses 0 to 4 hold the revisions 3, 4, 5 (two keys), 7 and 8. Response 5 is progress.
fn scenario_with_watch() -> (Scenario, usize) {
    let mut scenario = Scenario::new();
    scenario.complete(1, put("a/1", "0")); // Client 1 writes revision 2.
    scenario.complete(1, put("a/1", "1"));
    scenario.complete(1, put("a/2", "1"));
    let both = [Op::put("a/1", "2"), Op::put("a/2", "2")];
    scenario.complete(1, Input::Txn(Txn { success: both.to_vec(), ..Txn::default() }));
    scenario.complete(1, put("b/1", "1"));
    scenario.complete(1, delete("a/1"));
    scenario.complete(1, put("a/1", "3"));
    let watch = scenario.watch(9, "a/", 3);
    scenario.advance_ms(5);
    scenario.deliver(watch);
    scenario.assert_passes();
    (scenario, watch)
}

fn events(watch: &mut WatchHistory, response: usize) -> &mut Vec<Event> {
    match &mut watch.responses[response].message {
        WatchMessage::Events { events, .. } => events,
        other => panic!("not events: {other:?}"),
    }
}

#[track_caller]
fn assert_finds(modify: impl FnOnce(&mut WatchHistory), expected: &[&str]) {
    let (mut scenario, watch) = scenario_with_watch();
    modify(&mut scenario.history.watches[watch]);
    scenario.assert_findings(expected);
}

#[test]
fn finds_an_event_outside_the_watched_range() {
    assert_finds(|watch| watch.request.range = KeyRange::prefix("a/1"), &["filterable"]);
}

#[test]
fn finds_events_in_the_wrong_order() {
    assert_finds(|watch| watch.responses.swap(0, 1), &["ordered", "resumable", "unique", "bookmarkable"]);
}

#[test]
fn finds_an_event_delivered_twice() {
    let twice = |watch: &mut WatchHistory| {
        let duplicate = events(watch, 0)[0].clone();
        events(watch, 0).push(duplicate);
    };
    assert_finds(twice, &["unique"]);
}

#[test]
fn finds_a_revision_in_two_responses() {
    let split = |watch: &mut WatchHistory| {
        let second = events(watch, 2).pop().expect("two keys");
        let WatchResponse { received_at, .. } = watch.responses[2];
        let message = WatchMessage::Events { revision: 5, events: vec![second] };
        watch.responses.insert(3, WatchResponse { received_at, message });
        let WatchMessage::Events { revision, .. } = &mut watch.responses[2].message else { panic!("events") };
        *revision = 4; // The first half no longer claims that revision 5 is complete.
    };
    assert_finds(split, &["atomic", "bookmarkable"]);
}

#[test]
fn finds_an_event_left_out() {
    assert_finds(|watch| drop(watch.responses.remove(1)), &["reliable"]);
}

#[test]
fn finds_an_event_left_out_of_its_revision() {
    assert_finds(|watch| drop(events(watch, 2).remove(0)), &["reliable"]);
}

#[test]
fn finds_a_phantom_event() {
    let phantom = |watch: &mut WatchHistory| {
        modify_kv(&mut events(watch, 1)[0].kv, |kv| kv.key = "a/9".into());
    };
    assert_finds(phantom, &["reliable", "bookmarkable"]);
}

#[test]
fn finds_an_event_with_another_value() {
    assert_finds(|watch| modify_kv(&mut events(watch, 1)[0].kv, |kv| kv.value = "9".into()), &["reliable"]);
}

#[test]
fn finds_an_event_from_before_the_start() {
    assert_finds(|watch| watch.request.start_revision = 4, &["resumable"]);
}

#[test]
fn finds_a_first_event_left_out() {
    assert_finds(|watch| drop(watch.responses.remove(0)), &["resumable"]);
    assert_finds(|watch| watch.request.start_revision = 2, &["resumable"]);
}

#[test]
fn finds_progress_before_the_events() {
    let early = |watch: &mut WatchHistory| {
        let progress = watch.responses.pop().expect("a progress notification");
        watch.responses.insert(1, progress);
    };
    assert_finds(early, &["bookmarkable"]);
}

#[test]
fn finds_progress_beyond_the_last_revision() {
    let beyond = |watch: &mut WatchHistory| {
        let Some(WatchResponse { message: WatchMessage::Progress { revision }, .. }) =
            watch.responses.last_mut()
        else {
            panic!("a progress notification")
        };
        *revision += 1;
    };
    assert_finds(beyond, &["bookmarkable"]);
}

#[test]
fn finds_the_wrong_previous_version() {
    let none = |watch: &mut WatchHistory| events(watch, 0)[0].prev = None;
    assert_finds(none, &["prev-kv"]);
    let other = |watch: &mut WatchHistory| {
        modify_kv(events(watch, 0)[0].prev.as_mut().expect("a version before"), |kv| kv.value = "9".into());
    };
    assert_finds(other, &["prev-kv"]);
    assert_finds(|watch| watch.request.prev_kv = false, &["prev-kv"]);
}

#[test]
fn finds_an_update_reported_as_a_creation_and_the_reverse() {
    let as_creation = |watch: &mut WatchHistory| {
        modify_kv(&mut events(watch, 0)[0].kv, |kv| (kv.create_revision, kv.version) = (kv.mod_revision, 1));
    };
    assert_finds(as_creation, &["is-create"]);
    let as_update = |watch: &mut WatchHistory| {
        modify_kv(&mut events(watch, 1)[0].kv, |kv| kv.create_revision = 2);
    };
    assert_finds(as_update, &["is-create"]);
}

#[test]
fn finds_a_watch_wrongly_cancelled_as_compacted() {
    let compacted = |compact_revision| {
        move |watch: &mut WatchHistory| {
            let message = WatchMessage::Compacted { compact_revision };
            watch.responses.push(WatchResponse { received_at: watch.responses[0].received_at, message });
        }
    };
    assert_finds(compacted(5), &["watch-compacted"]); // No compaction happened.
    // The compaction happened, but the watch had already passed it.
    let (mut scenario, watch) = scenario_with_watch();
    scenario.complete(1, Input::Compact(5));
    compacted(5)(&mut scenario.history.watches[watch]);
    scenario.assert_findings(&["watch-compacted"]);
}

#[test]
fn finds_undelivered_events_unless_the_watch_was_closed() {
    let truncated = |watch: &mut WatchHistory| watch.responses.truncate(2);
    assert_finds(truncated, &["watch-complete"]);
    let closed = |watch: &mut WatchHistory| {
        watch.responses.truncate(2);
        let received_at = watch.responses[0].received_at;
        let message = WatchMessage::Closed("the client left".into());
        watch.responses.push(WatchResponse { received_at, message });
    };
    assert_finds(closed, &[]);
}
