//! Tests the Watch service over gRPC, with real writes, compactions and restarts. The unit tests in `src/watch` cover
//! the watch logic itself.

use meta_api::pb::etcdserverpb as pb;

use crate::rig::{SingleReplica, WatchStream, range, watch_create, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_confirmed_and_then_delivers_events_with_previous_values() {
    let mut single = SingleReplica::start().await;
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch_create("w", "", 0) });
    assert_eq!(watch_stream.next().await.header.unwrap().revision, 1);
    single.put("w", "1").await;
    single.put("w", "2").await;
    let delete = pb::DeleteRangeRequest { key: "w".into(), ..Default::default() };
    single.kv.delete_range(delete).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(watch_stream.next().await.events);
    }
    let summary: Vec<_> = events
        .iter()
        .map(|event| {
            let kv = event.kv.as_ref().unwrap();
            let prev = event.prev_kv.as_ref().map(|prev| prev.value.clone());
            (event.r#type, kv.mod_revision, kv.create_revision, kv.version, prev)
        })
        .collect();
    let text = |text: &'static str| Some(text.into());
    // Event type 0 is PUT, and 1 is DELETE.
    assert_eq!(summary, [(0, 2, 2, 1, None), (0, 3, 2, 2, text("1")), (1, 4, 0, 0, text("2"))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_at_the_compacted_revision_is_delivered_also_after_a_restart() {
    let mut single = SingleReplica::start().await;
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
        watch_stream.watch("k1", "", 5).await;
        let mut events = Vec::new();
        while events.len() < 2 {
            events.extend(watch_stream.next().await.events);
        }
        let summary: Vec<_> =
            events.iter().map(|e| (e.r#type, e.kv.as_ref().unwrap().mod_revision)).collect();
        // The DELETE (type 1) at revision 5, and the PUT (type 0) at revision 6.
        assert_eq!(summary, [(1, 5), (0, 6)]);
        watch_stream.watch("k1", "", 4).await;
        let end = watch_stream.next().await;
        assert_eq!((end.canceled, end.compact_revision, end.header.unwrap().revision), (true, 5, 0));
        single = single.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_are_fragmented_only_if_the_watch_requests_it() {
    let mut single = SingleReplica::start().await;
    let large = "y".repeat(900 * 1024);
    for key in ["fr0", "fr1", "fr2"] {
        single.put(key, &large).await;
    }
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.create(pb::WatchCreateRequest { fragment: true, ..watch_create("fr", "fs", 2) });
    assert!(watch_stream.next().await.created);
    let first = watch_stream.next().await;
    let second = watch_stream.next().await;
    assert_eq!((first.events.len(), first.fragment), (2, true));
    assert_eq!((second.events.len(), second.fragment), (1, false));
    watch_stream.watch("fr", "fs", 2).await;
    let whole = watch_stream.next().await;
    assert_eq!((whole.events.len(), whole.fragment), (3, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_ends_the_watch_stream_with_unavailable() {
    let single = SingleReplica::start().await;
    let mut watch_stream = WatchStream::open(single.channel().await).await;
    watch_stream.watch("k", "", 0).await;
    let stopping = tokio::spawn(single.replica.shutdown());
    let end = within("the stream to end", watch_stream.responses.message()).await;
    assert_eq!(end.unwrap_err().code(), tonic::Code::Unavailable);
    within("the shutdown", stopping).await.unwrap();
}

/// Watches the prefix `r/` up to revision `end`, and checks that no event is missing or duplicated. If the watch is
/// canceled by a compaction, it resumes at the compact revision, as clients do. Returns the number of events.
async fn follow(mut watch_stream: WatchStream, end: i64) -> usize {
    let mut next = 2;
    let mut seen = 0;
    let mut skipped = 0;
    watch_stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch_create("r/", "r0", next) });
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
            watch_stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch_create("r/", "r0", next) });
        }
    }
    assert_eq!(seen as i64 + skipped, end - 1);
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_under_compaction_get_every_event_or_a_compaction_error() {
    const WRITES: i64 = 600;
    let mut single = SingleReplica::start().await;
    let channel = single.channel().await;
    let mut followers = Vec::new();
    for i in 0..WRITES {
        let revision = single.put(&format!("r/{}", i % 50), "some value").await;
        if i % 10 == 0 {
            let watch_stream = WatchStream::open(channel.clone()).await;
            followers.push(tokio::spawn(follow(watch_stream, WRITES + 1)));
        }
        if i % 100 == 99 {
            let request = pb::CompactionRequest { revision: revision - 50, physical: false };
            single.kv.compact(request).await.unwrap();
        }
    }
    let count = followers.len();
    let mut events = 0;
    for follower in followers {
        events += within("a watch to end", follower).await.unwrap();
    }
    assert!(events >= count * 100, "{events} events for {count} watches");
    assert_eq!(single.kv.range(range("r/", "r0")).await.unwrap().into_inner().count, 50);
}
