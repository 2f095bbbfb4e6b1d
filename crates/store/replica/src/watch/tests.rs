//! Tests the guarantees of watches (order, no gaps, explicit cancellation) on an in-memory `Core`, without Raft or gRPC.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use futures_util::StreamExt;
use kv_types::{
    Batch, Command, Event, KeyRange, Op, Origin, PutRequest, Rejection, Revision, Sequenced, Txn,
};
use parking_lot::Mutex;
use state_machine::{Core, EntryPosition, HistoryPage, Unloaded, Written};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

use super::outbox::QUEUE_ENTRIES;
use super::*;

mod budget;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An in-memory store, and the index of its last log entry.
struct Store(Mutex<(Core, u64)>);

impl History for Store {
    fn revision(&self) -> Revision {
        self.0.lock().0.revision()
    }

    fn auth_version(&self) -> AuthVersion {
        self.0.lock().0.auth().into()
    }

    fn history_in_memory(
        &self,
        range: &KeyRange,
        from: Revision,
        max: usize,
        unloaded: &mut Unloaded,
    ) -> Result<HistoryPage, Rejection> {
        self.0.lock().0.history_in_memory(range, from, max, unloaded)
    }

    fn events_in_memory(
        &self,
        revision: Revision,
        positions: Range<usize>,
        unloaded: &mut Unloaded,
    ) -> Result<Vec<Event>, Rejection> {
        self.0.lock().0.events_in_memory(revision, positions, unloaded)
    }
}

impl Store {
    fn new() -> Self {
        let store = Self(Mutex::new((Core::new(), 0)));
        store.apply(Command::RegisterOrigin);
        store
    }

    fn apply(&self, command: Command) -> Vec<Written> {
        let (core, index) = &mut *self.0.lock();
        *index += 1;
        let commands = vec![Sequenced { seq: *index, command }];
        let batch = Batch { origin: Origin { member: 1, boot: 1 }, low_water: *index, stamp: None, commands };
        let applied = core.apply(EntryPosition { index: *index, term: 1 }, batch);
        assert_eq!(applied.outcomes[0].1.result.as_ref().err(), None);
        applied.written
    }

    fn write(&self, keys: &[&str]) -> Vec<Written> {
        let put = |key: &&str| {
            Op::Put(PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..PutRequest::default() })
        };
        self.apply(Command::Txn(Txn { success: keys.iter().map(put).collect(), ..Txn::default() }))
    }

    fn compact(&self, revision: Revision) {
        self.apply(Command::Compact(revision));
    }
}

/// A store with a running dispatcher. The store reports its writes to the dispatcher through `feed`, and `leader`
/// controls whether the streams see a leader.
struct Fixture {
    store: Arc<Store>,
    feed: Arc<Feed>,
    env: StreamEnv,
    leader: watch::Sender<bool>,
}

/// One watch stream.
struct Client {
    requests: mpsc::UnboundedSender<Result<pb::WatchRequest, tonic::Status>>,
    responses: Responses,
}

impl Fixture {
    fn new() -> Self {
        Self::with_hub(Hub::new(1))
    }

    fn with_hub(hub: Hub) -> Self {
        let store = Arc::new(Store::new());
        let (feed, items) = Feed::new();
        let hub = Arc::new(hub);
        let shutdown = CancellationToken::new();
        let dispatcher = Dispatcher::new(hub.clone(), store.clone(), feed.clone(), items);
        tokio::spawn(dispatcher.run(shutdown.clone()));
        let (leader, has_leader) = watch::channel(true);
        let headers = Headers { cluster_id: 1, member_id: 2, term: Arc::new(AtomicU64::new(3)) };
        let env = StreamEnv {
            rights: Arc::new(Unrestricted),
            hub,
            history: store.clone(),
            headers,
            converted: None,
            has_leader,
            leader_patience: Duration::from_millis(50),
            progress_interval: Duration::from_secs(600),
            shutdown,
        };
        Self { store, feed, env, leader }
    }

    /// Writes the keys in one transaction, reports it to the dispatcher, and returns its revision.
    fn write(&self, keys: &[&str]) -> Revision {
        let written = self.store.write(keys);
        let revision = written[0].revision();
        self.feed.report(revision, FeedItem::Applied(written));
        revision
    }

    fn client(&self) -> Client {
        self.open(false)
    }

    fn open(&self, require_leader: bool) -> Client {
        let (requests, receiver) = mpsc::unbounded_channel();
        let responses =
            serve_filtered(self.env.clone(), None, UnboundedReceiverStream::new(receiver), require_leader);
        Client { requests, responses }
    }
}

impl Client {
    fn create(&self, create: pb::WatchCreateRequest) {
        use pb::watch_request::RequestUnion::CreateRequest;
        let request = pb::WatchRequest { request_union: Some(CreateRequest(create)) };
        self.requests.send(Ok(request)).unwrap();
    }

    fn cancel(&self, watch_id: i64) {
        use pb::watch_request::RequestUnion::CancelRequest;
        let union = CancelRequest(pb::WatchCancelRequest { watch_id });
        self.requests.send(Ok(pb::WatchRequest { request_union: Some(union) })).unwrap();
    }

    fn progress(&self) {
        use pb::watch_request::RequestUnion::ProgressRequest;
        let union = ProgressRequest(pb::WatchProgressRequest {});
        self.requests.send(Ok(pb::WatchRequest { request_union: Some(union) })).unwrap();
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(TIMEOUT, self.responses.next()).await;
        next.expect("a response in time").expect("an open stream").expect("no error")
    }

    /// Joins the chunks of the next gRPC message.
    async fn next_encoded(&mut self) -> Bytes {
        let mut message = Vec::new();
        loop {
            let chunk = std::future::poll_fn(|cx| self.responses.poll_bytes(cx));
            message.extend_from_slice(&tokio::time::timeout(TIMEOUT, chunk).await.unwrap().unwrap().unwrap());
            if message.len() == 5 + u32::from_be_bytes(message[1..5].try_into().unwrap()) as usize {
                return message.into();
            }
        }
    }

    /// Reads events up to revision `last` and returns the revision of each. Asserts that they are in order.
    async fn revisions_until(&mut self, last: Revision) -> Vec<Revision> {
        let mut seen: Vec<Revision> = Vec::new();
        while seen.last() != Some(&last) {
            let response = self.next().await;
            assert!(!response.canceled, "canceled: {response:?}");
            for event in &response.events {
                let revision = event.kv.as_ref().unwrap().mod_revision;
                assert!(seen.last().is_none_or(|before| *before <= revision), "{revision} after {seen:?}");
                seen.push(revision);
            }
            assert!(response.header.unwrap().revision >= *seen.last().unwrap_or(&0));
        }
        seen
    }
}

/// Asserts that `seen` is exactly `first..=last`. On failure it prints only the first mismatch, not the whole list.
#[track_caller]
fn assert_contiguous(seen: &[Revision], first: Revision, last: Revision) {
    let gap = seen.iter().zip(first..).find(|(seen, expected)| **seen != *expected);
    assert_eq!(gap, None, "(seen, expected)");
    assert_eq!(seen.len() as Revision, last - first + 1);
}

fn watch_create(key: &'static str, end: &'static str, start_revision: Revision) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), range_end: end.into(), start_revision, ..Default::default() }
}

#[tokio::test]
async fn a_watch_without_a_start_revision_delivers_only_later_events() {
    let fixture = Fixture::new();
    fixture.write(&["a"]);
    let mut client = fixture.client();
    client.create(watch_create("a", "", 0));
    let created = client.next().await;
    assert!(created.created);
    assert_eq!((created.watch_id, created.header.unwrap().revision), (0, 2));
    fixture.write(&["b"]);
    fixture.write(&["a"]);
    assert_eq!(client.revisions_until(4).await, [4]);
}

#[tokio::test]
async fn a_watch_moves_from_history_to_live_events_without_a_gap_or_duplicate() {
    let fixture = Fixture::new();
    for _ in 0..1000 {
        fixture.write(&["a", "b"]);
    }
    let mut client = fixture.client();
    client.create(watch_create("a", "c", 2));
    assert!(client.next().await.created);
    for _ in 0..1000 {
        fixture.write(&["b"]);
        tokio::task::yield_now().await;
    }
    let seen = client.revisions_until(2001).await;
    assert_eq!(seen.len(), 3000, "1000 revisions of two events, then 1000 of one");
}

#[tokio::test]
async fn a_slow_watch_lags_and_catches_up_without_delaying_another() {
    let fixture = Fixture::new();
    let (mut slow, mut fast) = (fixture.client(), fixture.client());
    for client in [&mut slow, &mut fast] {
        client.create(watch_create("a", "", 0));
        assert!(client.next().await.created);
    }
    let count = (QUEUE_ENTRIES * 3) as Revision;
    for i in 0..count {
        let revision = fixture.write(&["a"]);
        assert_eq!(revision, i + 2);
        // The fast client reads after every write, so its queue never fills.
        fast.revisions_until(revision).await;
    }
    assert!(fixture.env.hub.counts().lagging >= 1, "the slow watch fills its queue");
    let seen = slow.revisions_until(count + 1).await;
    assert_contiguous(&seen, 2, count + 1);
    fixture.write(&["a"]);
    assert_eq!(slow.revisions_until(count + 2).await, [count + 2]);
    assert_eq!(fixture.env.hub.counts().lagging, 0);
}

/// The stream has more watches than its queue has entries, so a single write overflows the queue. The lagging watches
/// then all wait for the stream's one control task, while compactions remove the history that they need. No watch may
/// starve, and none may miss an event without being canceled.
#[tokio::test]
async fn many_watches_on_one_stream_get_every_event_or_a_compaction_error() {
    const WATCHES: usize = QUEUE_ENTRIES + 100;
    const WRITES: Revision = 400;
    const LAST: Revision = WRITES + 1;
    let fixture = Fixture::new();
    let mut client = fixture.client();
    let writing = async {
        for _ in 0..WRITES {
            let revision = fixture.write(&["a"]);
            if revision % 100 == 0 {
                fixture.store.compact(revision - 50);
            }
            // Yield twice: the dispatcher itself yields once before it delivers.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }
    };
    let following = async {
        for _ in 0..WATCHES {
            client.create(watch_create("a", "", 2));
        }
        // The revision that each watch must receive next.
        let mut next_revisions = vec![2; WATCHES];
        let (mut complete_count, mut canceled_count) = (0, 0);
        while complete_count + canceled_count < WATCHES {
            let response = client.next().await;
            let next = &mut next_revisions[usize::try_from(response.watch_id).unwrap()];
            for event in &response.events {
                assert_eq!(event.kv.as_ref().unwrap().mod_revision, *next, "watch {}", response.watch_id);
                *next += 1;
            }
            if response.canceled {
                assert!(response.compact_revision > *next, "{response:?} at {next}");
                canceled_count += 1;
            }
            complete_count += usize::from(!response.events.is_empty() && *next > LAST);
        }
        complete_count
    };
    let (complete_count, ()) = tokio::join!(following, writing);
    assert!(complete_count > 0, "no watch received all events");
}

#[tokio::test]
async fn writes_dropped_by_a_full_feed_are_read_from_history() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(watch_create("a", "", 0));
    assert!(client.next().await.created);
    // No await: the dispatcher cannot run in this single-threaded runtime, so the feed overflows.
    for _ in 0..5000 {
        fixture.write(&["a"]);
    }
    assert!(fixture.feed.dropped() > 0);
    assert_contiguous(&client.revisions_until(5001).await, 2, 5001);
}

/// The store's revision jumps when the replica installs a peer's checkpoint. The feed then carries no events.
#[tokio::test]
async fn a_revision_jump_is_filled_from_history_or_cancels_the_watch() {
    let fixture = Fixture::new();
    let (mut from_now, mut from_future) = (fixture.client(), fixture.client());
    from_now.create(watch_create("a", "", 0));
    from_future.create(watch_create("a", "", 9));
    assert!(from_now.next().await.created && from_future.next().await.created);
    for _ in 0..4 {
        fixture.store.write(&["a"]);
    }
    fixture.feed.report(5, FeedItem::Jumped);
    assert_eq!(from_now.revisions_until(5).await, [2, 3, 4, 5]);
    // The history of the second jump is partly compacted.
    for _ in 0..4 {
        fixture.store.write(&["a"]);
    }
    fixture.store.compact(8);
    fixture.feed.report(9, FeedItem::Jumped);
    let end = from_now.next().await;
    assert!(end.canceled);
    assert_eq!((end.compact_revision, end.header.unwrap().revision), (8, 0));
    assert_eq!(from_future.revisions_until(9).await, [9], "this watch needs no compacted revision");
}

#[tokio::test]
async fn a_watch_from_a_compacted_revision_is_created_and_then_canceled() {
    let fixture = Fixture::new();
    for _ in 0..9 {
        fixture.write(&["a"]);
    }
    fixture.store.compact(6);
    let mut client = fixture.client();
    client.create(watch_create("a", "", 5));
    client.create(watch_create("a", "", 6));
    let created = client.next().await;
    assert!(created.created && !created.canceled);
    assert!(client.next().await.created);
    let end = client.next().await;
    assert_eq!((end.watch_id, end.canceled, end.compact_revision), (0, true, 6));
    assert_eq!(client.revisions_until(10).await, [6, 7, 8, 9, 10]);
}

#[tokio::test]
async fn invalid_watches_are_rejected_with_etcds_messages() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(pb::WatchCreateRequest { watch_id: 7, ..watch_create("a", "", 0) });
    assert_eq!(client.next().await.watch_id, 7);
    client.create(pb::WatchCreateRequest { watch_id: 7, ..watch_create("a", "", 0) });
    client.create(watch_create("b", "a", 0));
    client.create(watch_create("a", "", -1));
    for reason in [
        "mvcc: duplicate watch ID provided on the WatchStream",
        "mvcc: watcher range is empty",
        "etcdserver: mvcc: required revision has been compacted",
    ] {
        let rejected = client.next().await;
        assert!(rejected.created && rejected.canceled);
        assert_eq!((rejected.watch_id, rejected.cancel_reason.as_str()), (-1, reason));
    }
}

#[tokio::test]
async fn no_event_follows_a_cancel_and_canceling_an_unknown_id_gets_no_response() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(watch_create("a", "", 0));
    assert!(client.next().await.created);
    fixture.write(&["a"]);
    assert_eq!(client.revisions_until(2).await, [2]);
    client.cancel(99);
    client.cancel(0);
    let end = client.next().await;
    assert!(end.canceled && end.compact_revision == 0 && end.cancel_reason.is_empty());
    fixture.write(&["a"]);
    client.create(watch_create("a", "", 0));
    assert!(client.next().await.created, "the canceled watch must deliver no event");
    assert_eq!(fixture.env.hub.counts().watches, 1);
}

/// Revision 1 has no events. A watch that waited for them would poll the history until the first write.
#[tokio::test]
async fn a_watch_from_the_start_of_an_empty_store_has_caught_up() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(watch_create("a", "", 1));
    assert!(client.next().await.created);
    let synced = async {
        loop {
            client.progress();
            // A progress request gets no response while the watch lags.
            match tokio::time::timeout(Duration::from_millis(50), client.responses.next()).await {
                Ok(response) => return response.unwrap().unwrap(),
                Err(_) => continue,
            }
        }
    };
    let progress = tokio::time::timeout(TIMEOUT, synced).await.expect("the watch catches up");
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 1));
    let revision = fixture.write(&["a"]);
    while client.next().await.events.is_empty() {}
    assert_eq!(revision, 2);
}

#[tokio::test]
async fn a_progress_notification_follows_the_events_that_it_covers() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.progress();
    client.create(watch_create("a", "", 0));
    assert!(client.next().await.created, "a progress request without watches gets no response");
    for round in 0..50 {
        let revision = fixture.write(&["a"]);
        client.progress();
        let events = client.next().await;
        assert_eq!(events.events.len(), 1, "round {round}: {events:?}");
        let progress = client.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));
    }
}

#[tokio::test]
async fn the_events_of_a_txn_arrive_in_one_response() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(watch_create("a", "z", 0));
    client.create(pb::WatchCreateRequest { fragment: true, ..watch_create("a", "z", 0) });
    assert!(client.next().await.created && client.next().await.created);
    fixture.write(&["c", "b", "a"]);
    for _ in 0..2 {
        let response = client.next().await;
        let keys: Vec<_> = response.events.iter().map(|e| e.kv.as_ref().unwrap().key.clone()).collect();
        assert_eq!(keys, ["c", "b", "a"]);
        assert!(!response.fragment);
    }
}

#[tokio::test]
async fn a_stream_that_requires_a_leader_ends_without_one() {
    let fixture = Fixture::new();
    let (mut strict, mut lenient) = (fixture.open(true), fixture.open(false));
    for client in [&mut strict, &mut lenient] {
        client.create(watch_create("a", "", 0));
        assert!(client.next().await.created);
    }
    fixture.leader.send_replace(false);
    let end = tokio::time::timeout(TIMEOUT, strict.responses.next()).await.unwrap();
    let status = end.unwrap().unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    fixture.write(&["a"]);
    assert_eq!(lenient.revisions_until(2).await, [2]);
}

#[tokio::test]
async fn a_disconnect_removes_the_stream_and_its_watches() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    client.create(watch_create("a", "", 0));
    assert!(client.next().await.created);
    assert_eq!(fixture.env.hub.counts().streams, 1);
    drop(client);
    let gone = async {
        while fixture.env.hub.counts().streams > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, gone).await.expect("the stream is closed");
    assert_eq!(fixture.env.hub.counts().watches, 0);
}

/// Writes revisions of 1.4, 1.4 and 1.5 MB. The last one starts with a tiny event that would still fit in the same
/// response as the first two, which tempts the server to split that revision.
fn write_large_revisions(fixture: &Fixture) -> Revision {
    let mut written = Vec::new();
    for puts in [&[("a", 1_400_000)][..], &[("b", 1_400_000)], &[("c", 1), ("d", 1_500_000)]] {
        let put = |&(key, bytes): &(&'static str, usize)| {
            Op::Put(PutRequest { key: key.into(), value: vec![0; bytes].into(), ..PutRequest::default() })
        };
        let txn = Txn { success: puts.iter().map(put).collect(), ..Txn::default() };
        written.extend(fixture.store.apply(Command::Txn(txn)));
    }
    let revision = fixture.store.revision();
    fixture.feed.report(revision, FeedItem::Applied(written));
    revision
}

#[tokio::test]
async fn responses_stay_within_the_default_grpc_limit_of_4_mib() {
    for (prev_kv, fragment) in [(false, false), (true, false), (true, true)] {
        let fixture = Fixture::new();
        let start = write_large_revisions(&fixture) + 1;
        let create = pb::WatchCreateRequest { prev_kv, fragment, ..watch_create("a", "z", start) };
        let [mut live, mut sharing, mut from_history] = [(); 3].map(|()| fixture.client());
        for client in [&mut live, &mut sharing] {
            client.create(create.clone());
            assert!(client.next().await.created);
        }
        let last = write_large_revisions(&fixture);
        from_history.create(create);
        assert!(from_history.next().await.created);
        for (mut client, is_live) in [(live, true), (sharing, true), (from_history, false)] {
            let mut seen: Vec<Revision> = Vec::new();
            while seen.len() < 4 {
                let bytes = client.next_encoded().await;
                assert!(bytes.len() <= 4 << 20, "{} bytes", bytes.len());
                let response: pb::WatchResponse = prost::Message::decode(bytes.slice(5..)).unwrap();
                let revisions: Vec<_> =
                    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
                assert!(fragment || seen.last() != revisions.first(), "a revision was split");
                assert!(fragment || revisions.last() == Some(&response.header.unwrap().revision));
                seen.extend(revisions);
                // A watch that catches up from history gets each revision separately, and only the last has two events.
                let continues = if is_live { seen.len() < 4 } else { seen.len() == 3 };
                assert_eq!(response.fragment, fragment && continues);
            }
            assert_eq!(seen, [start, start + 1, last, last]);
        }
    }
}
