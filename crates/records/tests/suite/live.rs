//! Tests `records::live`, the watch cache of active jobs and runs: which records it holds, how many it reads to load,
//! and its job counts.

use std::sync::atomic::{AtomicUsize, Ordering};

use meta_client::{MemKv, Revisioned, Selection as _, Snapshot, TypedKey as _, WatchBatch};
use meta_types::{Event, EventKind, Op, OpReply, Txn, TxnReply};
use records::jobs::{self, Cancel};
use records::keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey};
use records::live::{self, LiveWork};
use records::record::{Engine, JobState, PackageRef, RunResult};
use records::runs::{self, Advance, Advanced};
use records::{Class, Failure, Reader, Scope, View};

use crate::world::{Proc, World, admit_request, job, trigger};

struct Setup {
    world: World,
    dispatcher: Proc,
    package: PackageRef,
}

impl Setup {
    /// Returns a cluster whose indexes are untrusted, because its processes do not advertise the capability.
    fn new() -> Self {
        let world = World::default();
        let (node, dispatcher) = (world.server("a"), world.dispatcher("d"));
        let package = world.package("p:1", &node, "x");
        Self { world, dispatcher, package }
    }

    /// Writes without checking the invariants, as an operator or an earlier release does.
    fn write(&self, op: Op) {
        self.world.kv.apply_txn(&Txn { success: vec![op], ..Txn::default() }).unwrap();
    }

    /// Removes the processes that lack the capability, and marks the indexes as verified.
    fn trust_index(&self) {
        self.world.kill(&self.dispatcher);
        self.write(Op::delete("/node/a"));
        self.write(Op::put_leased("/job-index-status/v1", r#"{"v":1,"verified":1}"#, 0));
    }

    fn admit(&self, number: u128) {
        self.world.admit(&admit_request(&format!("t{number}"), number, &self.package, &self.dispatcher));
    }

    fn cancel(&self, number: u128) {
        let request = Cancel { job: job(number), reason: "test".into(), retention: 0, now_ms: 0 };
        self.world.must(|view| jobs::request_cancel(view, &request));
    }

    /// Completes a run with a plan that is made on `view`.
    fn complete(&self, view: &View, number: u128) -> RunResult {
        let trigger = trigger(&format!("t{number}"));
        let epoch = view.created_at(&RunOwnerKey::new(&trigger)).unwrap().unwrap();
        let request = Advance { trigger, epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
        let plan = runs::advance(view, &request).unwrap();
        let revision = self.world.kv.apply_txn(plan.txn()).unwrap();
        assert!(revision.value.succeeded);
        match plan.into_result(revision.revision) {
            Advanced::Completed(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn finish(&self, number: u128) {
        self.admit(number);
        self.cancel(number);
        self.complete(&self.world.view(), number);
    }

    /// Stores copies of the ended job 1 under other ids, without index entries.
    fn copy_ended_job(&self, numbers: std::ops::Range<u128>) {
        let value = self.world.kv.snapshot().get(key(1).as_bytes()).unwrap().value.clone();
        numbers.for_each(|number| self.write(Op::put_leased(key(number), value.clone(), 0)));
    }
}

fn key(number: u128) -> String {
    JobKey::new(&job(number)).encode()
}

/// Returns the job keys and the trigger ids of the runs in a view.
fn cached(view: &View) -> (Vec<String>, Vec<String>) {
    let jobs = view.all::<JobKey>().unwrap().into_iter().map(|(key, _)| key.encode());
    let runs = view.all::<RunKey>().unwrap().into_iter().map(|(key, _)| key.trigger.to_string());
    (jobs.collect(), runs.collect())
}

/// Counts the job records that are read, and calls `after` with the number of each finished read.
struct Observed<'a, F> {
    kv: &'a MemKv,
    after: F,
    reads: AtomicUsize,
    jobs: AtomicUsize,
    largest: AtomicUsize,
}

fn observed<F: Fn(usize) + Sync>(setup: &Setup, after: F) -> Observed<'_, F> {
    Observed { kv: &setup.world.kv, after, reads: 0.into(), jobs: 0.into(), largest: 0.into() }
}

impl<F: Fn(usize) + Sync> Reader for Observed<'_, F> {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        let reply = self.kv.apply_txn(&txn)?;
        let jobs_in = |reply: &OpReply| match reply {
            OpReply::Range(range) => range.kvs.iter().filter(|kv| kv.key.starts_with(b"/job/")).count(),
            _ => 0,
        };
        let jobs = reply.value.replies.iter().map(jobs_in).sum();
        self.jobs.fetch_add(jobs, Ordering::Relaxed);
        self.largest.fetch_max(jobs, Ordering::Relaxed);
        (self.after)(self.reads.fetch_add(1, Ordering::Relaxed) + 1);
        Ok(reply)
    }
}

/// A watch cache that applies the store's changes only when `view` is called.
struct Cache {
    work: LiveWork,
    snapshot: Snapshot,
    store: Snapshot,
}

impl Cache {
    async fn load(setup: &Setup) -> Self {
        let mut work = LiveWork::jobs_and_runs();
        let snapshot = work.load(&setup.world.kv, live::scope(Scope::packages()).ranges()).await.unwrap();
        Self { work, snapshot, store: setup.world.kv.snapshot() }
    }

    async fn view(&mut self, setup: &Setup) -> View {
        let store = setup.world.kv.snapshot();
        let revision = store.revision();
        let events = store.differences(&self.store, b"").into_iter().map(|(old, new)| match new {
            Some(kv) => Event { kind: EventKind::Put, kv: kv.clone(), prev: None },
            None => {
                let (key, mod_revision) = (old.unwrap().key.clone(), revision);
                let kv = meta_types::KeyValue { key, mod_revision, ..Default::default() };
                Event { kind: EventKind::Delete, kv: kv.into(), prev: None }
            }
        });
        let batch = WatchBatch { revision, events: events.collect() };
        self.work.apply(&setup.world.kv, &mut self.snapshot, &batch).await.unwrap();
        self.store = store;
        self.snapshot.clone().into()
    }
}

#[tokio::test]
async fn an_ended_job_stays_cached_until_its_run_completes() {
    let setup = Setup::new();
    let mut cache = Cache::load(&setup).await;
    let at_start = cache.snapshot.iter().count();
    setup.admit(1);
    assert_eq!(cached(&cache.view(&setup).await), (vec![key(1)], vec!["t1".to_owned()]));
    setup.cancel(1);
    let view = cache.view(&setup).await;
    assert!(
        view.snapshot().is_same_as(&Cache::load(&setup).await.snapshot),
        "a reload caches the same records"
    );
    let RunResult::FailureCause(cause) = setup.complete(&view, 1) else { panic!("the job was cancelled") };
    assert_eq!(cause.class, "CANCELED");

    setup.finish(2);
    let view = cache.view(&setup).await;
    assert_eq!(view.snapshot().iter().count(), at_start);
    assert_eq!(view.get(&JobKey::new(&job(1))).unwrap_err().class, Class::Internal);
    assert!(!view.knows(&RunKey::new(&trigger("t1"))) && !view.knows(&RunTokenKey::new(&trigger("t1"))));
    assert!(view.count(JobKey::PREFIX).is_err());
    assert_eq!(format!("{:?}", cache.work), format!("{:?}", LiveWork::jobs_and_runs()));
}

#[tokio::test]
async fn the_missing_job_of_a_run_in_progress_is_known_to_be_absent() {
    let setup = Setup::new();
    setup.admit(1);
    let mut cache = Cache::load(&setup).await;
    setup.write(Op::delete(key(1)));
    assert_eq!(Cache::load(&setup).await.view(&setup).await.get(&JobKey::new(&job(1))), Ok(None));
    let result = setup.complete(&cache.view(&setup).await, 1);
    assert!(matches!(result, RunResult::FailureCause(cause) if cause.class == "JOB_RECORD_LOST"));
}

#[tokio::test]
async fn an_evicted_job_is_read_again_when_a_record_refers_to_it() {
    let setup = Setup::new();
    setup.finish(1);
    let mut cache = Cache::load(&setup).await;
    let cancel = format!("/job-cancel/{}", job(1));
    setup.write(Op::put_leased(cancel.clone(), r#"{"v":1,"reason":"late"}"#, 0));
    assert_eq!(cached(&cache.view(&setup).await).0, [key(1)]);
    setup.write(Op::delete(cancel));
    assert!(cached(&cache.view(&setup).await).0.is_empty());
}

#[tokio::test]
async fn with_a_trusted_index_no_finished_job_is_read() {
    let setup = Setup::new();
    (1..4).for_each(|number| setup.finish(number));
    setup.admit(4);
    setup.trust_index();
    let source = observed(&setup, |_| ());
    let view = live::load(&source, Scope::default()).await.unwrap();
    assert_eq!(cached(&view), (vec![key(4)], vec!["t4".to_owned()]));
    let (totals, counts) = (live::totals(&source).await.unwrap(), live::count_jobs(&source).await.unwrap());
    assert_eq!((totals.runs, totals.jobs, counts.active(), counts.ended(JobState::Canceled)), (4, 4, 1, 3));
    assert_eq!(source.jobs.into_inner(), 1);
}

#[tokio::test]
async fn an_active_job_without_an_index_entry_is_found_despite_a_stale_index_status() {
    let setup = Setup::new();
    setup.finish(1);
    setup.admit(2);
    setup.trust_index();
    let entry = format!("/job-live/{}", job(2));
    for key in [entry.as_str(), "/run/t2", "/run-live/t2"] {
        setup.write(Op::delete(key.to_owned()));
    }
    assert_eq!(cached(&Cache::load(&setup).await.snapshot.into()).0, [key(2)]);

    // A leftover entry makes the numbers agree, so only the repair of the index reveals the job.
    setup.write(Op::put_leased(format!("/job-live/{}", job(9)), r#"{"v":1}"#, 0));
    let mut cache = Cache::load(&setup).await;
    assert!(cached(&cache.view(&setup).await).0.is_empty());
    setup.write(Op::put_leased(entry, r#"{"v":1}"#, 0));
    assert_eq!(cached(&cache.view(&setup).await).0, [key(2)]);
}

#[tokio::test]
async fn a_scan_is_paged_and_includes_concurrent_changes() {
    let setup = Setup::new();
    setup.finish(1);
    setup.admit(2);
    let active = setup.world.kv.snapshot().get(key(2).as_bytes()).unwrap().value.clone();
    setup.write(Op::put_leased(key(3), active.clone(), 0));
    setup.copy_ended_job(10..1100);
    // The second read is the first page, which has the jobs up to 3.
    let source = observed(&setup, |read| {
        if read == 2 {
            setup.write(Op::put_leased(key(0), active.clone(), 0));
            setup.copy_ended_job(3..4);
        }
    });
    let view = live::load(&source, Scope::default()).await.unwrap();
    assert_eq!((cached(&view).0, view.revision()), (vec![key(0), key(2)], setup.world.kv.revision()));
    let counts = live::count_jobs(&source).await.unwrap();
    assert_eq!((counts.active(), counts.ended(JobState::Canceled)), (2, 1092));
    assert_eq!(source.largest.into_inner(), 500);
}

#[tokio::test]
async fn the_index_and_the_scan_count_flink_jobs_alike() {
    let setup = Setup::new();
    setup.finish(1);
    let mut request = admit_request("t2", 2, &setup.package, &setup.dispatcher);
    request.spec.engine = Engine::Flink;
    setup.world.admit(&request);
    setup.cancel(2);
    let scanned = live::count_jobs(&observed(&setup, |_| ())).await.unwrap();
    assert_eq!((scanned.ended(JobState::Canceled), scanned.ended_on_flink(JobState::Canceled)), (2, 1));
    setup.trust_index();
    let source = observed(&setup, |_| ());
    assert_eq!(live::count_jobs(&source).await.unwrap(), scanned);
    assert_eq!(source.jobs.into_inner(), 0);
}
