//! Tests `records::live`, the watch cache of active jobs and runs: which records it holds, how many it reads to load,
//! and its job counts.

use std::sync::atomic::{AtomicUsize, Ordering};

use kv_client::{MemKv, Revisioned, Selection as _, Snapshot, TypedKey as _, WatchBatch};
use kv_types::{Event, EventKind, Op, OpReply, Txn, TxnReply};
use records::jobs::{self, Cancel};
use records::keys::{JobKey, PinKey, RunKey, RunOwnerKey, RunTokenKey};
use records::live::{self, LiveWork};
use records::packages::{PackageHolder, read_holders};
use records::record::{Engine, JobState, PackageRef, RunResult};
use records::runs::{self, Advance, Advanced};
use records::{Class, Failure, Reader, Scope, View};

use crate::world::{NO_LEASE, Proc, World, admit_request, job, trigger};

struct Cluster {
    world: World,
    dispatcher: Proc,
    package: PackageRef,
}

impl Cluster {
    /// Returns a cluster whose indexes are untrusted, because they have no status.
    fn new() -> Self {
        let world = World::default();
        let (node, dispatcher) = (world.node("a"), world.dispatcher("d"));
        let package = world.package("p:1", &node, "x");
        Self { world, dispatcher, package }
    }

    /// Writes without checking the invariants, as an operator does.
    fn write(&self, op: Op) {
        self.world.kv.apply_txn(&Txn { success: vec![op], ..Txn::default() }).unwrap();
    }

    /// Marks the indexes as verified.
    fn trust_index(&self) {
        self.write(Op::put_leased("/job-index-status/v1", r#"{"v":1,"verified":1}"#, NO_LEASE));
    }

    fn admit(&self, number: u128) {
        self.world.admit(&admit_request(&format!("t{number}"), job(number), &self.package, &self.dispatcher));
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
        numbers.for_each(|number| self.write(Op::put_leased(key(number), value.clone(), NO_LEASE)));
    }
}

fn key(number: u128) -> String {
    JobKey::new(&job(number)).encode()
}

fn cached_jobs(view: &View) -> Vec<String> {
    view.all::<JobKey>().unwrap().into_iter().map(|(key, _)| key.encode()).collect()
}

/// Returns the trigger ids of the runs in a view.
fn cached_runs(view: &View) -> Vec<String> {
    view.all::<RunKey>().unwrap().into_iter().map(|(key, _)| key.trigger.to_string()).collect()
}

/// Counts the job records that are read, and calls `after` with the number of each finished read.
struct CountingReader<'a, F> {
    kv: &'a MemKv,
    after: F,
    reads: AtomicUsize,
    jobs_read: AtomicUsize,
    most_jobs_in_one_read: AtomicUsize,
}

fn counting_reader(cluster: &Cluster) -> CountingReader<'_, impl Fn(usize) + Sync> {
    counting_reader_with_hook(cluster, |_| ())
}

fn counting_reader_with_hook<F: Fn(usize) + Sync>(cluster: &Cluster, after: F) -> CountingReader<'_, F> {
    CountingReader {
        kv: &cluster.world.kv,
        after,
        reads: 0.into(),
        jobs_read: 0.into(),
        most_jobs_in_one_read: 0.into(),
    }
}

impl<F: Fn(usize) + Sync> Reader for CountingReader<'_, F> {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        let reply = self.kv.apply_txn(&txn)?;
        let jobs_in = |reply: &OpReply| match reply {
            OpReply::Range(range) => range.kvs.iter().filter(|kv| kv.key.starts_with(b"/job/")).count(),
            _ => 0,
        };
        let jobs = reply.value.replies.iter().map(jobs_in).sum();
        self.jobs_read.fetch_add(jobs, Ordering::Relaxed);
        self.most_jobs_in_one_read.fetch_max(jobs, Ordering::Relaxed);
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
    async fn load(cluster: &Cluster) -> Self {
        let mut work = LiveWork::jobs_and_runs();
        let snapshot = work.load(&cluster.world.kv, live::scope(Scope::packages()).ranges()).await.unwrap();
        Self { work, snapshot, store: cluster.world.kv.snapshot() }
    }

    async fn view(&mut self, cluster: &Cluster) -> View {
        let store = cluster.world.kv.snapshot();
        let revision = store.revision();
        let events = store.differences(&self.store, b"").into_iter().map(|(old, new)| match new {
            Some(kv) => Event { kind: EventKind::Put, kv: kv.clone(), prev: None },
            None => {
                let (key, mod_revision) = (old.unwrap().key.clone(), revision);
                let kv = kv_types::KeyValue { key, mod_revision, ..Default::default() };
                Event { kind: EventKind::Delete, kv: kv.into(), prev: None }
            }
        });
        let batch = WatchBatch { revision, events: events.collect() };
        self.work.apply(&cluster.world.kv, &mut self.snapshot, &batch).await.unwrap();
        self.store = store;
        self.snapshot.clone().into()
    }
}

#[tokio::test]
async fn an_ended_job_stays_cached_until_its_run_completes() {
    let cluster = Cluster::new();
    let mut cache = Cache::load(&cluster).await;
    let at_start = cache.snapshot.iter().count();
    cluster.admit(1);
    let view = cache.view(&cluster).await;
    assert_eq!(cached_jobs(&view), [key(1)]);
    assert_eq!(cached_runs(&view), ["t1"]);
    cluster.cancel(1);
    let view = cache.view(&cluster).await;
    assert!(
        view.snapshot().is_same_as(&Cache::load(&cluster).await.snapshot),
        "a reload caches the same records"
    );
    let RunResult::FailureCause(cause) = cluster.complete(&view, 1) else { panic!("the job was cancelled") };
    assert_eq!(cause.class, "CANCELED");

    // Run 2 is admitted and completed between two updates of the cache. Neither run may leave a record in it.
    cluster.finish(2);
    let view = cache.view(&cluster).await;
    assert_eq!(view.snapshot().iter().count(), at_start);
    // The cache does not report an evicted record as absent: reading or counting it is an error.
    assert_eq!(view.get(&JobKey::new(&job(1))).unwrap_err().class, Class::Internal);
    assert!(!view.knows(&RunKey::new(&trigger("t1"))) && !view.knows(&RunTokenKey::new(&trigger("t1"))));
    assert!(view.count(JobKey::PREFIX).is_err());
    // The cache's own bookkeeping is empty again too.
    assert_eq!(format!("{:?}", cache.work), format!("{:?}", LiveWork::jobs_and_runs()));
}

#[tokio::test]
async fn the_missing_job_of_a_run_in_progress_is_known_to_be_absent() {
    let cluster = Cluster::new();
    cluster.admit(1);
    let mut cache = Cache::load(&cluster).await;
    cluster.write(Op::delete(key(1)));
    assert_eq!(Cache::load(&cluster).await.view(&cluster).await.get(&JobKey::new(&job(1))), Ok(None));
    let result = cluster.complete(&cache.view(&cluster).await, 1);
    assert!(matches!(result, RunResult::FailureCause(cause) if cause.class == "JOB_RECORD_LOST"));
}

#[tokio::test]
async fn an_evicted_job_is_read_again_when_a_record_refers_to_it() {
    let cluster = Cluster::new();
    cluster.finish(1);
    let mut cache = Cache::load(&cluster).await;
    let cancel = format!("/job-cancel/{}", job(1));
    cluster.write(Op::put_leased(cancel.clone(), r#"{"v":1,"reason":"late"}"#, NO_LEASE));
    assert_eq!(cached_jobs(&cache.view(&cluster).await), [key(1)]);
    cluster.write(Op::delete(cancel));
    assert!(cached_jobs(&cache.view(&cluster).await).is_empty());
}

#[tokio::test]
async fn with_a_trusted_index_no_finished_job_is_read() {
    let cluster = Cluster::new();
    (1..4).for_each(|number| cluster.finish(number));
    cluster.admit(4);
    cluster.trust_index();
    let source = counting_reader(&cluster);
    let view = live::load(&source, Scope::default()).await.unwrap();
    assert_eq!(cached_jobs(&view), [key(4)]);
    assert_eq!(cached_runs(&view), ["t4"]);
    let (totals, counts) = (live::totals(&source).await.unwrap(), live::count_jobs(&source).await.unwrap());
    assert_eq!(totals.runs, 4);
    assert_eq!(totals.jobs, 4);
    assert_eq!(counts.active(), 1);
    assert_eq!(counts.ended(JobState::Canceled), 3);
    assert_eq!(source.jobs_read.into_inner(), 1);
}

#[tokio::test]
async fn an_active_job_without_an_index_entry_is_found_despite_a_stale_index_status() {
    let cluster = Cluster::new();
    cluster.finish(1);
    cluster.admit(2);
    cluster.trust_index();
    // Delete the index entry of job 2, and also its run, which would lead the cache to the job. The store now has more
    // jobs than index entries, so the load falls back to a scan.
    let entry = format!("/job-live/{}", job(2));
    for key in [entry.as_str(), "/run/t2", "/run-live/t2"] {
        cluster.write(Op::delete(key.to_owned()));
    }
    assert_eq!(cached_jobs(&Cache::load(&cluster).await.snapshot.into()), [key(2)]);

    // A leftover entry makes the numbers agree, so only the repair of the index reveals the job.
    cluster.write(Op::put_leased(format!("/job-live/{}", job(9)), r#"{"v":1}"#, NO_LEASE));
    let mut cache = Cache::load(&cluster).await;
    assert!(cached_jobs(&cache.view(&cluster).await).is_empty());
    cluster.write(Op::put_leased(entry, r#"{"v":1}"#, NO_LEASE));
    assert_eq!(cached_jobs(&cache.view(&cluster).await), [key(2)]);
}

#[tokio::test]
async fn a_scan_is_paged_and_includes_concurrent_changes() {
    let cluster = Cluster::new();
    cluster.finish(1);
    cluster.admit(2);
    // Job 3 is a copy of the active job 2. The ended jobs make the scan take three pages.
    let active = cluster.world.kv.snapshot().get(key(2).as_bytes()).unwrap().value.clone();
    cluster.write(Op::put_leased(key(3), active.clone(), NO_LEASE));
    cluster.copy_ended_job(10..1100);
    // The second read is the first page, which has the jobs up to 3. Just after it, job 0 is admitted and job 3 ends.
    let source = counting_reader_with_hook(&cluster, |read| {
        if read == 2 {
            cluster.write(Op::put_leased(key(0), active.clone(), NO_LEASE));
            cluster.copy_ended_job(3..4);
        }
    });
    let view = live::load(&source, Scope::default()).await.unwrap();
    assert_eq!(cached_jobs(&view), [key(0), key(2)]);
    assert_eq!(view.revision(), cluster.world.kv.revision());
    let counts = live::count_jobs(&source).await.unwrap();
    // The ended jobs are the 1090 copies, and jobs 1 and 3.
    assert_eq!(counts.active(), 2);
    assert_eq!(counts.ended(JobState::Canceled), 1090 + 2);
    assert_eq!(source.most_jobs_in_one_read.into_inner(), 500, "the page size");
}

#[tokio::test]
async fn the_index_and_the_scan_count_flink_jobs_alike() {
    let cluster = Cluster::new();
    cluster.finish(1);
    let mut request = admit_request("t2", job(2), &cluster.package, &cluster.dispatcher);
    request.spec.engine = Engine::Flink;
    cluster.world.admit(&request);
    cluster.cancel(2);
    let scanned = live::count_jobs(&counting_reader(&cluster)).await.unwrap();
    assert_eq!(scanned.ended(JobState::Canceled), 2);
    assert_eq!(scanned.ended_on_flink(JobState::Canceled), 1);
    cluster.trust_index();
    let source = counting_reader(&cluster);
    assert_eq!(live::count_jobs(&source).await.unwrap(), scanned);
    assert_eq!(source.jobs_read.into_inner(), 0);
}

#[tokio::test]
async fn counts_and_the_load_of_nodes_need_no_waiting_job() {
    let cluster = Cluster::new();
    cluster.finish(1);
    (2..6).for_each(|number| cluster.admit(number));
    let scanned = live::count_work(&cluster.world.kv).await.unwrap();
    assert_eq!((scanned.totals.jobs, scanned.runs_in_progress, scanned.active_jobs), (5, 4, 4));
    cluster.trust_index();
    // Job 2 is placed, and job 3 has only an owner.
    cluster.write(Op::put(format!("/job-assigned/a/{}", job(2)), r#"{"v":1}"#));
    cluster.write(Op::put(format!("/job-owner/{}", job(3)), r#"{"v":1}"#));

    let reader = counting_reader(&cluster);
    assert_eq!(live::count_work(&reader).await.unwrap(), scanned);
    assert_eq!(cached_jobs(&live::load_hosted(&reader).await.unwrap()), [key(2), key(3)]);
    assert_eq!(reader.jobs_read.into_inner(), 2);
}

#[tokio::test]
async fn the_holders_of_a_package_are_read_without_the_pins_of_jobs() {
    /// Fails on any key but the pin of the deployment.
    struct OnlyHolders<'a>(&'a MemKv);

    impl Reader for OnlyHolders<'_> {
        type Error = Failure;

        async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
            let reply = self.0.apply_txn(&txn)?;
            assert!(matches!(&reply.value.replies[..], [OpReply::Range(pins)] if pins.kvs.len() == 1));
            Ok(reply)
        }
    }

    let cluster = Cluster::new();
    (1..4).for_each(|number| cluster.admit(u128::MAX - number));
    let package = &cluster.package.id;
    let pin = r#"{"v":1,"op":"x","trigger":"web"}"#;
    cluster.write(Op::put(PinKey::new(package, &job(1)).encode(), pin));
    let holders = read_holders(&OnlyHolders(&cluster.world.kv), std::slice::from_ref(package)).await.unwrap();
    assert_eq!(PackageHolder::list(&holders[package]), "deployment web");
}
