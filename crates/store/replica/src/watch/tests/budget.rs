//! Tests the memory budget that all watch streams share. A client that stops reading must not keep the budget from
//! clients that do read, and neither must one that reads slowly.

use std::future::poll_fn;
use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep};
use tonic::Code;

use super::*;
use crate::watch::budget::STALL_TIMEOUT;
use crate::watch::parts::COMPACTED;
use crate::watch::responses::CHUNK_BYTES;
use crate::watch::stream::EVICTED;

const BUDGET_BYTES: usize = 8 << 20;
const VALUE_BYTES: usize = 200_000;

impl Fixture {
    fn write_value(&self, bytes: usize) -> Revision {
        let put = PutRequest { key: "a".into(), value: vec![0; bytes].into(), ..PutRequest::default() };
        let written = self.store.apply(Command::Txn(Txn { success: vec![Op::Put(put)], ..Txn::default() }));
        let revision = written[0].revision();
        self.feed.report(revision, FeedItem::Applied(written));
        revision
    }

    /// Writes 100 values of `bytes` under `old/`, and deletes them together with a key on each side. Returns the request
    /// that watches this deletion with the previous values.
    fn delete_values(&self, bytes: usize) -> pb::WatchCreateRequest {
        let keys = (0..100).map(|key| format!("old/{key}")).chain(["old".to_owned(), "old0".to_owned()]);
        let txn = |success| Command::Txn(Txn { success, ..Txn::default() });
        let mut written = Vec::new();
        for key in keys.clone() {
            written.extend(self.store.apply(txn(vec![Op::put(key, vec![1; bytes])])));
        }
        written.extend(self.store.apply(txn(keys.map(Op::delete).collect())));
        let revision = self.store.revision();
        self.feed.report(revision, FeedItem::Applied(written));
        pb::WatchCreateRequest { prev_kv: true, ..watch_create("old/", "old0", revision) }
    }

    /// Opens a stream whose client has read the first chunk of the events for `create`, and is slow to read on.
    async fn slow_watcher(&self, create: &pb::WatchCreateRequest) -> Client {
        let mut client = self.client();
        client.create(create.clone());
        assert!(client.next().await.created);
        poll_fn(|cx| client.responses.poll_bytes(cx)).await.unwrap().unwrap();
        client
    }

    /// Opens a stream with one watch on `a`. Watches with different ids cannot share an encoded response.
    async fn watcher(&self, watch_id: i64, start_revision: Revision) -> Client {
        let mut client = self.client();
        client.create(pb::WatchCreateRequest { watch_id, ..watch_create("a", "", start_revision) });
        assert!(client.next().await.created);
        client
    }

    async fn watchers(&self, count: i64, start_revision: Revision) -> Vec<Client> {
        futures_util::future::join_all((1..=count).map(|id| self.watcher(id, start_revision))).await
    }
}

impl Client {
    /// Returns the revisions that can be read without waiting for the server, and the error after them.
    fn buffered(&mut self) -> (Vec<Revision>, Option<tonic::Status>) {
        let mut seen = Vec::new();
        loop {
            match futures_util::FutureExt::now_or_never(tokio::task::unconstrained(self.responses.next())) {
                Some(Some(Ok(response))) => {
                    seen.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
                }
                end => return (seen, end.flatten().and_then(Result::err)),
            }
        }
    }
}

fn fixture_with_budget() -> Fixture {
    Fixture::with_hub(Hub::with_budget(1, BUDGET_BYTES as u64))
}

/// Lets all other tasks run. The paused clock advances only when they are idle.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_watches_stay_within_the_budget_for_past_and_live_events() {
    for start_revision in [2, 0] {
        let fixture = fixture_with_budget();
        (0..50).for_each(|_| _ = fixture.write_value(VALUE_BYTES));
        let mut stalled = fixture.watchers(100, start_revision).await;
        for _ in 0..50 {
            fixture.write_value(VALUE_BYTES);
            settle().await;
        }
        let held: usize = stalled.iter_mut().map(|client| client.buffered().0.len() * VALUE_BYTES).sum();
        assert!(held > 0 && held <= BUDGET_BYTES / 2, "{held} bytes from revision {start_revision}");
        drop(stalled);
        settle().await;
        assert_eq!(fixture.env.hub.budget.used_bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_catches_up_despite_stalled_clients_and_evicted_clients_see_no_gap() {
    let fixture = fixture_with_budget();
    let last = (0..100).map(|_| fixture.write_value(VALUE_BYTES)).max().unwrap();
    let stalled = fixture.watchers(100, 2).await;
    let began = Instant::now();
    let mut reader = fixture.watcher(0, 2).await;
    assert_contiguous(&reader.revisions_until(last).await, 2, last);
    assert!(began.elapsed() < 15 * STALL_TIMEOUT, "{:?}", began.elapsed());
    let mut evicted = 0;
    for mut client in stalled {
        let (seen, error) = client.buffered();
        assert_contiguous(&seen, 2, seen.len() as Revision + 1);
        if let Some(error) = error {
            assert_eq!((error.code(), error.message()), (Code::Unavailable, EVICTED));
            evicted += 1;
        }
    }
    assert!(evicted > 0);
}

#[tokio::test(start_paused = true)]
async fn small_events_do_not_wait_for_the_budget() {
    let fixture = fixture_with_budget();
    fixture.write_value(BUDGET_BYTES / 2);
    let _stalled = fixture.watchers(3, 2).await;
    let last = (0..2000).map(|_| fixture.write_value(100)).max().unwrap();
    settle().await;
    fixture.env.hub.budget.exhaust();
    let began = Instant::now();
    let mut reader = fixture.watcher(0, 3).await;
    assert_contiguous(&reader.revisions_until(last).await, 3, last);
    reader.revisions_until(fixture.write_value(100)).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_client_keeps_its_stream_while_no_other_needs_the_budget() {
    let fixture = fixture_with_budget();
    let mut client = fixture.watcher(0, 0).await;
    let mut last = 0;
    for _ in 0..100 {
        last = fixture.write_value(VALUE_BYTES);
        sleep(STALL_TIMEOUT).await;
    }
    assert_contiguous(&client.revisions_until(last).await, 2, last);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_is_not_evicted() {
    let fixture = fixture_with_budget();
    fixture.write_value(BUDGET_BYTES / 2);
    let mut slow = fixture.watcher(0, 2).await;
    let _waiting = fixture.watchers(3, 2).await;
    let mut received = 0;
    while received < BUDGET_BYTES / 2 {
        sleep(STALL_TIMEOUT / 2).await;
        let chunk = poll_fn(|cx| slow.responses.poll_bytes(cx)).await.unwrap().unwrap();
        assert!(chunk.len() <= CHUNK_BYTES);
        received += chunk.len();
    }
}

#[tokio::test(start_paused = true)]
async fn identical_live_watches_share_one_encoded_response_and_its_budget() {
    let fixture = fixture_with_budget();
    let mut clients = futures_util::future::join_all((0..100).map(|_| fixture.watcher(0, 0))).await;
    fixture.write_value(VALUE_BYTES);
    settle().await;
    assert!(fixture.env.hub.budget.used_bytes() < 3 * VALUE_BYTES);
    let mut chunks = Vec::new();
    for client in &mut clients {
        chunks.push(poll_fn(|cx| client.responses.poll_bytes(cx)).await.unwrap().unwrap());
    }
    assert!(chunks.iter().all(|chunk| chunk.as_ptr() == chunks[0].as_ptr()));
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_has_ended_can_still_be_evicted() {
    let fixture = fixture_with_budget();
    let last = fixture.write_value(BUDGET_BYTES / 2);
    let mut ended = fixture.open(true);
    ended.create(watch_create("a", "", 2));
    settle().await;
    fixture.leader.send_replace(false);
    sleep(5 * STALL_TIMEOUT).await;
    assert!(fixture.env.hub.budget.has_oversized_share());
    fixture.watcher(0, 2).await.revisions_until(last).await;
    assert!(ended.buffered().1.is_some());
}

#[tokio::test(start_paused = true)]
async fn slow_watchers_of_a_large_revision_delay_no_other_watcher() {
    // The revision needs more than the whole budget, or nearly all of the common pool.
    for value_bytes in [100_000, 20_000] {
        let fixture = fixture_with_budget();
        let create = fixture.delete_values(value_bytes);
        let (began, mut slow) = (Instant::now(), Vec::new());
        for _ in 0..10 {
            slow.push(fixture.slow_watcher(&create).await);
        }
        let mut other = fixture.watcher(0, 0).await;
        other.revisions_until(fixture.write_value(VALUE_BYTES)).await;
        for fragment in [false, true] {
            let mut same = fixture.client();
            same.create(pb::WatchCreateRequest { fragment, watch_id: 7, ..create.clone() });
            assert!(same.next().await.created);
            let mut events = Vec::new();
            while events.len() < 100 {
                let response: pb::WatchResponse =
                    prost::Message::decode(same.next_encoded().await.slice(5..)).unwrap();
                events.extend(response.events);
                assert_eq!(
                    (response.watch_id, response.header.unwrap().revision),
                    (7, create.start_revision)
                );
                assert!(fragment || events.len() == 100, "the revision was split");
                assert_eq!(response.fragment, events.len() < 100);
            }
            for (number, event) in events.into_iter().enumerate() {
                let prev = event.prev_kv.unwrap();
                assert!(prev.key == format!("old/{number}") && prev.value.len() == value_bytes);
            }
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_revision_in_parts_needs_no_share_and_precedes_later_events() {
    let fixture = fixture_with_budget();
    fixture.env.hub.budget.exhaust();
    let create = fixture.delete_values(5000);
    let mut client = fixture.client();
    client.create(create.clone());
    assert!(client.next().await.created);
    settle().await;
    let last = fixture.write(&["old/new"]);
    settle().await;
    assert_eq!(client.next().await.events.len(), 100);
    assert_eq!(client.revisions_until(last).await, [last]);
}

#[tokio::test(start_paused = true)]
async fn a_compaction_ends_a_stream_before_the_last_part_of_its_revision() {
    // The first compaction removes only the previous values.
    for offset in [0, 1] {
        let fixture = fixture_with_budget();
        fixture.env.hub.budget.exhaust();
        let create = fixture.delete_values(5000);
        let mut client = fixture.slow_watcher(&create).await;
        fixture.write(&["old/new"]);
        fixture.store.compact(create.start_revision + offset);
        let error = client.responses.next().await.unwrap().unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::Unavailable, COMPACTED));
        assert!(client.responses.next().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_is_not_evicted_while_its_connection_sends() {
    let fixture = fixture_with_budget();
    fixture.write_value(BUDGET_BYTES / 2);
    let mut slow = fixture.watcher(0, 2).await;
    let sent_bytes = Arc::new(AtomicU64::new(0));
    slow.responses.handle().follow_connection(sent_bytes.clone());
    slow.next().await;
    let _waiting = fixture.watcher(1, 2).await;
    for _ in 0..10 {
        sleep(STALL_TIMEOUT / 2).await;
        sent_bytes.fetch_add(1000, Ordering::Relaxed);
    }
    assert!(slow.responses.handle().hold().is_some());
    sleep(3 * STALL_TIMEOUT).await;
    assert!(slow.buffered().1.is_some());
}
