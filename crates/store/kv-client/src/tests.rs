//! Tests the store client. The conformance suite runs on the in-memory store (`MemKv`) and on the network client. The
//! other tests cover lost responses, watch failover, `commit`, and the watch cache that `follow` maintains.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use kv_types::{Compare, KeyRange, Op, PutRequest, RangeRequest, Txn};

use crate::kv::{Kv, KvError, WatchRequest};
use crate::testing::faulty::{Fault, Faulty};
use crate::testing::server::TestServer;
use crate::testing::suite::{self, next_events};
use crate::{Commit, EtcdKv, EtcdOptions, FollowOptions, MemKv, Progress, Snapshot, commit, follow};

/// No test reaches this timeout when it passes. Deadlines are tested in the `replica` tests of `replica`.
const TIMEOUT: Duration = Duration::from_secs(60);

fn options() -> EtcdOptions {
    EtcdOptions {
        call_timeout: TIMEOUT,
        try_timeout: TIMEOUT,
        connect_timeout: TIMEOUT,
        probe_interval: TIMEOUT,
        ..EtcdOptions::default()
    }
}

fn client(servers: &[&TestServer]) -> EtcdKv {
    EtcdKv::connect(servers.iter().map(|server| server.address.to_string()), options()).unwrap()
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(value.to_owned()),
        ..PutRequest::default()
    }
}

#[tokio::test]
async fn the_in_memory_store_passes_the_suite() {
    suite::run(Arc::new(MemKv::new()), "/suite").await;
}

#[tokio::test]
async fn the_network_client_passes_the_suite() {
    let server = TestServer::start(MemKv::new());
    suite::run(Arc::new(client(&[&server])), "/suite").await;
}

/// `METASTORE_TEST_ENDPOINTS=HOST:PORT,...` runs the suite against a running store (ours or a real etcd).
#[tokio::test]
async fn an_external_store_passes_the_suite() {
    let Ok(endpoints) = std::env::var("METASTORE_TEST_ENDPOINTS") else {
        return testkit::skip(testkit::Missing::Service("METASTORE_TEST_ENDPOINTS"));
    };
    let kv = EtcdKv::connect(endpoints.split(','), options()).unwrap();
    suite::run(Arc::new(kv), &format!("/suite-{}", rand::random::<u32>())).await;
}

#[tokio::test]
async fn a_put_whose_response_is_lost_has_an_unknown_outcome_and_is_not_retried() {
    let kv = MemKv::new();
    let server = TestServer::start(kv.clone());
    let client = client(&[&server]);
    server.switches.lose_answers.store(1, Ordering::SeqCst);
    let error = client.put(put("/a", "1")).await.unwrap_err();
    assert!(matches!(error, KvError::Unknown(_)), "{error:?}");
    assert_eq!(kv.revision(), 2);
    let value = client.range(RangeRequest::get("/a")).await.unwrap().value;
    assert_eq!(value.kvs[0].version, 1);

    // Lease grants and revocations are retried, because the client can recognize that its first attempt was applied.
    server.switches.lose_answers.store(1, Ordering::SeqCst);
    let lease = client.lease_grant(0, Duration::from_secs(30)).await.unwrap();
    assert_eq!(kv.lease_time_to_live(lease.id).await.unwrap(), Some(Duration::from_secs(30)));
    server.switches.lose_answers.store(1, Ordering::SeqCst);
    client.lease_revoke(lease.id).await.unwrap();
    assert_eq!(kv.lease_time_to_live(lease.id).await.unwrap(), None);
}

#[tokio::test]
async fn a_watch_moves_to_another_replica_without_gap_or_repeat() {
    let kv = MemKv::new();
    let mut servers = vec![TestServer::start(kv.clone()), TestServer::start(kv.clone())];
    let client = client(&servers.iter().collect::<Vec<_>>());
    let request = WatchRequest { range: KeyRange::prefix("/w/"), ..WatchRequest::default() };
    let mut watcher = client.watch(request).await.unwrap();
    let mut expected = Vec::new();
    for round in 0..2 {
        for number in 0..5 {
            expected.push(kv.put(put("/w/a", &format!("{round}.{number}"))).await.unwrap().revision);
        }
        let seen = next_events(&mut watcher, 5).await;
        let seen: Vec<i64> = seen.iter().map(|event| event.kv.mod_revision).collect();
        assert_eq!(seen, expected[round * 5..]);
        // Stop the replica that serves the watch. The watch must still deliver the writes of the next round.
        let at = servers.iter().position(|server| server.address.to_string() == client.endpoint());
        servers.remove(at.unwrap_or(0));
    }
}

#[tokio::test]
async fn a_watch_that_resumes_at_a_compacted_revision_fails_with_compacted() {
    let kv = MemKv::new();
    let (mut a, b) = (TestServer::start(kv.clone()), TestServer::start(kv.clone()));
    let client = client(&[&a, &b]);
    // The watch opens on `a`, because `b` has no leader. While neither serves it, its undelivered events are compacted.
    b.switches.no_leader.store(true, Ordering::SeqCst);
    let request = WatchRequest { range: KeyRange::prefix("/w/"), ..WatchRequest::default() };
    let mut watcher = client.watch(request).await.unwrap();
    a.stop();
    for number in 0..5 {
        kv.put(put("/w/a", &number.to_string())).await.unwrap();
    }
    kv.compact(kv.revision()).await.unwrap();
    b.switches.no_leader.store(false, Ordering::SeqCst);
    let mut items = Vec::new();
    while let Some(item) =
        tokio::time::timeout(TIMEOUT, watcher.batches.next()).await.expect("the watch ends in time")
    {
        items.push(item);
    }
    // The error is the only item: the watch delivers no event from after the gap.
    let last = items.pop().expect("the watch reports an error");
    assert!(matches!(last, Err(KvError::Compacted { .. })), "{last:?}");
    assert!(items.is_empty(), "{items:?}");
}

/// Returns a transaction that creates "/k" if it does not exist.
fn create_if_absent(value: &str) -> Txn {
    Txn {
        compare: vec![Compare::absent("/k")],
        success: vec![Op::put("/k", value.to_owned())],
        failure: vec![],
    }
}

#[tokio::test(start_paused = true)]
async fn commit_applies_a_transaction_exactly_once_despite_lost_and_delayed_messages() {
    use Fault::{AnswerLost, Late, NotSent, RequestLost};
    let scripts: [&[Fault]; 7] = [
        &[],
        &[NotSent, NotSent],
        &[AnswerLost],
        &[RequestLost],
        &[Late],
        &[NotSent, Late, AnswerLost],
        &[Late, Late, RequestLost],
    ];
    for script in scripts {
        let kv = MemKv::new();
        let faulty = Faulty::new(kv.clone(), script.iter().copied());
        let outcome = commit(&faulty, &create_if_absent("ours"), 1).await.unwrap();
        assert_eq!(outcome, Commit::Done(2), "{script:?}");
        assert_eq!(faulty.arrive().await, 0, "{script:?}: a delayed duplicate must fail its compare");
        assert_eq!(kv.revision(), 2, "{script:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn commit_distinguishes_a_conflict_from_an_unsent_or_unknown_outcome() {
    // Another writer created the key first.
    for script in [vec![Fault::RequestLost], vec![Fault::NotSent], vec![]] {
        let kv = MemKv::new();
        let faulty = Faulty::new(kv.clone(), script);
        kv.put(put("/k", "theirs")).await.unwrap();
        assert_eq!(commit(&faulty, &create_if_absent("ours"), 1).await.unwrap(), Commit::Conflict);
    }
    // The key has our value, but had it already at the revision that we read. So it is not our write.
    let kv = MemKv::new();
    kv.put(put("/k", "ours")).await.unwrap();
    let faulty = Faulty::new(kv.clone(), [Fault::RequestLost]);
    assert_eq!(commit(&faulty, &create_if_absent("ours"), kv.revision()).await.unwrap(), Commit::Conflict);
    // If the store stays unavailable, the outcome is unknown only if some attempt may have reached it.
    let faulty = Faulty::new(MemKv::new(), [Fault::NotSent; 20]);
    assert!(matches!(commit(&faulty, &create_if_absent("ours"), 1).await, Err(KvError::NotSent(_))));
    let mut script = vec![Fault::Late];
    script.extend([Fault::NotSent; 20]);
    for script in [script, vec![Fault::AnswerLost, Fault::Denied], vec![Fault::Late, Fault::NoSpace]] {
        let faulty = Faulty::new(MemKv::new(), script);
        assert!(matches!(commit(&faulty, &create_if_absent("ours"), 1).await, Err(KvError::Unknown(_))));
    }
}

/// Options for a cache of "/m/" and "/z". Its one watch also covers the keys between them.
fn cache_options() -> FollowOptions {
    FollowOptions {
        kept: vec![KeyRange::prefix("/m/"), KeyRange::one("/z")],
        watched: KeyRange::between("/m/", "/z\0"),
        coalesce: Duration::from_millis(1),
        progress: Progress::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn the_cache_holds_only_the_kept_ranges() {
    let kv = MemKv::new();
    kv.put(put("/m/a", "1")).await.unwrap();
    let (publisher, mut seen) = tokio::sync::watch::channel(Snapshot::default());
    let source = kv.clone();
    let following = tokio::spawn(async move {
        let on_update = |snapshot: &Snapshot| {
            publisher.send_replace(snapshot.clone());
            if snapshot.get(b"/z").is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        follow(&source, &cache_options(), on_update).await
    });
    let limit = Duration::from_secs(10);
    let wait = seen.wait_for(|s| s.get(b"/m/a").is_some());
    let first = tokio::time::timeout(limit, wait).await.unwrap().unwrap().clone();
    let gone = kv_types::DeleteRangeRequest { range: KeyRange::one("/m/a"), prev_kv: false };
    kv.delete_range(gone).await.unwrap();
    kv.put(put("/n/outside", "1")).await.unwrap();
    kv.put(put("/z", "1")).await.unwrap();
    tokio::time::timeout(limit, following).await.expect("`follow` returns on `Break`").unwrap().unwrap();
    let last = seen.borrow().clone();
    assert!(last.get(b"/m/a").is_none() && last.get(b"/z").is_some() && last.get(b"/n/outside").is_none());
    assert!(!last.covers_key(b"/n/outside") && last.covers_prefix(b"/m/"));
    assert!(first.get(b"/m/a").is_some(), "an earlier snapshot does not change");
}

/// A single change is published without delay. A burst of changes is published once per `coalesce` interval.
#[tokio::test(start_paused = true)]
async fn the_cache_publishes_the_first_change_at_once_and_coalesces_a_burst() {
    let kv = MemKv::new();
    let coalesce = Duration::from_secs(10);
    let cache_options = FollowOptions { coalesce, ..cache_options() };
    let (publisher, mut states) = tokio::sync::mpsc::unbounded_channel();
    let source = kv.clone();
    let following = tokio::spawn(async move {
        let on_update = |snapshot: &Snapshot| {
            let _ = publisher.send((snapshot.revision(), tokio::time::Instant::now()));
            ControlFlow::Continue(())
        };
        follow(&source, &cache_options, on_update).await
    });
    states.recv().await.unwrap();
    // Stay idle for longer than the interval.
    tokio::time::sleep(2 * coalesce).await;
    let begun = tokio::time::Instant::now();
    let first = kv.put(put("/m/a", "1")).await.unwrap().revision;
    assert_eq!(states.recv().await.unwrap(), (first, begun));
    kv.put(put("/m/b", "1")).await.unwrap();
    tokio::time::sleep(coalesce / 2).await;
    let last = kv.put(put("/m/c", "1")).await.unwrap().revision;
    assert_eq!(states.recv().await.unwrap(), (last, begun + coalesce));
    following.abort();
}

/// On a progress request, the cache advances to the store's revision even if none of its keys changed. `is_same_as`
/// lets a subscriber ignore such an update.
#[tokio::test(start_paused = true)]
async fn a_progress_request_advances_the_cache_past_writes_to_other_keys() {
    let kv = MemKv::new();
    kv.put(put("/m/a", "1")).await.unwrap();
    let cache_options = cache_options();
    let progress = cache_options.progress.clone();
    let (publisher, mut states) = tokio::sync::mpsc::unbounded_channel();
    let source = kv.clone();
    let following = tokio::spawn(async move {
        let on_update = |snapshot: &Snapshot| {
            let _ = publisher.send(snapshot.clone());
            ControlFlow::Continue(())
        };
        follow(&source, &cache_options, on_update).await
    });
    let first = states.recv().await.unwrap();
    let elsewhere = kv.put(put("/elsewhere", "1")).await.unwrap().revision;
    progress.ask();
    let second = states.recv().await.unwrap();
    assert_eq!(second.revision(), elsewhere);
    assert!(second.is_same_as(&first), "no cached key changed");
    let here = kv.put(put("/m/a", "1")).await.unwrap().revision;
    progress.ask();
    let third = states.recv().await.unwrap();
    assert_eq!((third.revision(), third.is_same_as(&second)), (here, false));
    following.abort();
}

#[tokio::test(start_paused = true)]
async fn follow_returns_if_the_watch_stays_silent() {
    let kv = MemKv::new();
    let cache_options = cache_options();
    let following = follow(&kv, &cache_options, |_| ControlFlow::Continue(()));
    tokio::time::timeout(2 * crate::mirror::MAX_SILENCE, following).await.expect("`follow` returns").unwrap();
}

/// Counts how often the keys are loaded.
struct CountedLoads(usize);

impl crate::Selection for CountedLoads {
    async fn load(&mut self, kv: &dyn Kv, kept: &[KeyRange]) -> Result<Snapshot, KvError> {
        self.0 += 1;
        crate::AllKeys.load(kv, kept).await
    }

    async fn apply(
        &mut self,
        kv: &dyn Kv,
        snapshot: &mut Snapshot,
        batch: &crate::WatchBatch,
    ) -> Result<(), KvError> {
        crate::AllKeys.apply(kv, snapshot, batch).await
    }
}

#[tokio::test(start_paused = true)]
async fn follow_selected_survives_silence_and_compaction_without_a_reload() {
    let silence = crate::mirror::MAX_SILENCE;
    let store = MemKv::new();
    let kv = Faulty::new(store.clone(), []);
    let options = cache_options();
    let mut loads = CountedLoads(0);
    let until_z = |snapshot: &Snapshot| match snapshot.get(b"/z") {
        Some(_) => ControlFlow::Break(()),
        None => ControlFlow::Continue(()),
    };
    let writes = async {
        store.put(put("/elsewhere", "1")).await.unwrap();
        let revision = store.put(put("/elsewhere", "2")).await.unwrap().revision;
        tokio::time::sleep(silence).await;
        store.compact(revision).await.unwrap();
        kv.hold_watches(true);
        store.put(put("/z", "1")).await.unwrap();
        tokio::time::sleep(3 * silence).await;
        kv.hold_watches(false);
    };
    let started = tokio::time::Instant::now();
    let following = async {
        crate::follow_selected(&kv, &options, &mut loads, until_z).await.unwrap();
        started.elapsed()
    };
    let (took, ()) = tokio::join!(biased; tokio::time::timeout(10 * silence, following), writes);
    assert!(
        took.expect("the change arrives") >= 4 * silence,
        "`follow_selected` returned before the change arrived"
    );
    assert_eq!(loads.0, 1);
}
