//! Tests the Watch service over gRPC, with real writes, compactions and restarts. The unit tests in `src/watch` cover
//! the watch logic itself.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::mvccpb::event::EventType;

use crate::rig::{SINGLE_KEY, SingleReplica, WatchStream, range, watch_create, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_confirmed_and_then_delivers_events_with_previous_values() {
    let mut single = SingleReplica::start().await;
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch_create("w", SINGLE_KEY) });
    assert_eq!(watch_stream.next().await.header.unwrap().revision, 1);
    single.put("w", "1").await;
    single.put("w", "2").await;
    let delete = pb::DeleteRangeRequest { key: "w".into(), ..Default::default() };
    single.kv.delete_range(delete).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(watch_stream.next().await.events);
    }
    let [created, updated, deleted] = &events[..] else { panic!("expected three events: {events:?}") };

    let kv = created.kv.as_ref().unwrap();
    assert_eq!(created.r#type, EventType::Put as i32);
    assert_eq!(kv.mod_revision, 2);
    assert_eq!(kv.create_revision, 2);
    assert_eq!(kv.version, 1);
    assert_eq!(created.prev_kv, None);

    let kv = updated.kv.as_ref().unwrap();
    assert_eq!(updated.r#type, EventType::Put as i32);
    assert_eq!(kv.mod_revision, 3);
    assert_eq!(kv.create_revision, 2);
    assert_eq!(kv.version, 2);
    assert_eq!(updated.prev_kv.as_ref().unwrap().value, "1");

    let kv = deleted.kv.as_ref().unwrap();
    assert_eq!(deleted.r#type, EventType::Delete as i32);
    assert_eq!(kv.mod_revision, 4);
    assert_eq!(kv.create_revision, 0);
    assert_eq!(kv.version, 0);
    assert_eq!(deleted.prev_kv.as_ref().unwrap().value, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_at_the_compacted_revision_is_delivered_also_after_a_restart() {
    let mut single = SingleReplica::start().await;
    // Each value is the revision of its put. The delete has revision 5.
    for value in ["2", "3", "4"] {
        single.put("k1", value).await;
    }
    let delete = pb::DeleteRangeRequest { key: "k1".into(), ..Default::default() };
    single.kv.delete_range(delete).await.unwrap();
    single.put("k1", "6").await;
    single.kv.compact(pb::CompactionRequest { revision: 5, physical: true }).await.unwrap();
    // The second round runs after a restart.
    for _ in 0..2 {
        let mut watch_stream = WatchStream::open(single.channel().await).await;
        watch_stream.watch_from_revision(5, "k1", SINGLE_KEY).await;
        let mut events = Vec::new();
        while events.len() < 2 {
            events.extend(watch_stream.next().await.events);
        }
        let types_and_revisions: Vec<_> =
            events.iter().map(|e| (e.r#type, e.kv.as_ref().unwrap().mod_revision)).collect();
        assert_eq!(types_and_revisions, [(EventType::Delete as i32, 5), (EventType::Put as i32, 6)]);
        // A watch from before the compact revision is canceled. As in etcd, that response has revision 0 in its header.
        watch_stream.watch_from_revision(4, "k1", SINGLE_KEY).await;
        let end = watch_stream.next().await;
        assert!(end.canceled);
        assert_eq!(end.compact_revision, 5);
        assert_eq!(end.header.unwrap().revision, 0);
        single = single.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_are_fragmented_only_if_the_watch_requests_it() {
    let mut single = SingleReplica::start().await;
    // A fragment is limited to 2 MiB, so it holds two of these values, but not three.
    let large = "y".repeat(900 * 1024);
    for key in ["fr0", "fr1", "fr2"] {
        single.put(key, &large).await;
    }
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.create(pb::WatchCreateRequest {
        fragment: true,
        start_revision: 2,
        ..watch_create("fr", "fs")
    });
    assert!(watch_stream.next().await.created);
    let first = watch_stream.next().await;
    let second = watch_stream.next().await;
    assert_eq!(first.events.len(), 2);
    assert!(first.fragment);
    assert_eq!(second.events.len(), 1);
    assert!(!second.fragment);
    watch_stream.watch_from_revision(2, "fr", "fs").await;
    let whole = watch_stream.next().await;
    assert_eq!(whole.events.len(), 3);
    assert!(!whole.fragment);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_ends_the_watch_stream_with_unavailable() {
    let single = SingleReplica::start().await;
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.watch("k", SINGLE_KEY).await;
    let stopping = tokio::spawn(single.replica.shutdown());
    let end = within("the stream to end", watch_stream.responses.message()).await;
    assert_eq!(end.unwrap_err().code(), tonic::Code::Unavailable);
    within("the shutdown", stopping).await.unwrap();
}

/// Watches the prefix `r/` up to revision `end`, and checks that no event is missing or duplicated. If the watch is
/// canceled by a compaction, it resumes at the compact revision, as clients do. Returns the number of events.
async fn follow(mut watch_stream: WatchStream, end: i64) -> usize {
    let create_from =
        |start_revision| pb::WatchCreateRequest { start_revision, prev_kv: true, ..watch_create("r/", "r0") };
    // The first write to an empty store has revision 2.
    let mut next = 2;
    let mut seen = 0;
    let mut skipped = 0;
    watch_stream.create(create_from(next));
    while next <= end {
        let response = watch_stream.next().await;
        for event in &response.events {
            let revision = event.kv.as_ref().unwrap().mod_revision;
            // Each revision has exactly one event, so a gap or a duplicate shows in the revision numbers.
            assert_eq!(revision, next, "after {seen} events");
            next += 1;
            seen += 1;
        }
        if response.canceled {
            assert!(
                response.compact_revision > next,
                "canceled although not compacted: {response:?} at {next}"
            );
            skipped += response.compact_revision - next;
            next = response.compact_revision;
            watch_stream.create(create_from(next));
        }
    }
    // Every revision from 2 to `end` was either delivered or compacted.
    assert_eq!(seen as i64 + skipped, end - 1);
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_under_compaction_get_every_event_or_a_compaction_error() {
    const WRITES: i64 = 600;
    let mut single = SingleReplica::start().await;
    let channel = single.channel().await;
    let last_revision = WRITES + 1;
    let mut watchers = Vec::new();
    for i in 0..WRITES {
        let revision = single.put(&format!("r/{}", i % 50), "some value").await;
        if i % 10 == 0 {
            let watch_stream = WatchStream::open(channel.clone()).await;
            watchers.push(tokio::spawn(follow(watch_stream, last_revision)));
        }
        if i % 100 == 99 {
            let request = pb::CompactionRequest { revision: revision - 50, physical: false };
            single.kv.compact(request).await.unwrap();
        }
    }
    let count = watchers.len();
    let mut events = 0;
    for watcher in watchers {
        events += within("a watch to end", watcher).await.unwrap();
    }
    // Compactions must not have made the test vacuous: on average, each watch delivered at least 100 events.
    assert!(events >= count * 100, "{events} events for {count} watches");
    assert_eq!(single.kv.range(range("r/", "r0")).await.unwrap().into_inner().count, 50);
}
