//! Tests *kept* jobs (`OnLostStore::Keep`), which keep running when their node loses the store, while other jobs are
//! killed.
//!
//! A kept job retains its process, its attempt number and its epoch, and does not fail over. A forced cancellation does
//! not wait for its node. The store is in memory; job guards and programs are real processes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use job_guard::spec::Cause;
use jobmaster::NodeOptions;
use kv_client::testing::faulty::Faulty;
use records::jobs::{Cancel, cancel_by_force};
use records::keys::{JobOwnerKey, NodeKey};
use records::record::{JobState, OnLostStore};
use records::{JobId, Scope, commit};

use crate::common::{Cluster, TIMEOUT, TestNode, deploy_to, fake_main, spec, until_guard_is_gone};

/// A short lease, so that an outage outlasts it quickly.
const LEASE: Duration = Duration::from_millis(1500);

fn options_with_slots(cluster: &Cluster, name: &str, slots: u32) -> NodeOptions {
    let mut options = NodeOptions { slots, lease: LEASE, ..cluster.options(name) };
    options.config.keep_alive = Duration::from_millis(300);
    options.config.lease_margin = Duration::from_millis(300);
    options
}

/// Two jobs on node `a`, which can be partitioned from the store. Node `b` is available for a failover.
struct Fixture {
    cluster: Cluster,
    kv: Arc<Faulty>,
    a: TestNode,
    _b: TestNode,
    /// The job with `OnLostStore::Keep`.
    kept_job: JobId,
    /// The job with `OnLostStore::Kill`.
    ordinary_job: JobId,
    /// Both jobs exit once this file exists.
    finish_file: PathBuf,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::new().await;
        let kv = cluster.faulty_store();
        // The scheduler prefers `a`, which has more slots.
        let a = cluster.node_with_store(kv.clone(), options_with_slots(&cluster, "a", 8)).await;
        let b = cluster.node_with(options_with_slots(&cluster, "b", 2)).await;
        let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
        let finish_file = cluster.dir.path().join("go");
        let run_on_a = async |on_lost_store| {
            let mut spec =
                spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[&finish_file.to_string_lossy()]);
            spec.on_lost_store = on_lost_store;
            let job = cluster.admit(spec).await;
            assert_eq!(cluster.until_running(&job).await.attempts[0].owner.node, "a");
            job
        };
        let kept_job = run_on_a(OnLostStore::Keep).await;
        let ordinary_job = run_on_a(OnLostStore::Kill).await;
        Self { cluster, kv, a, _b: b, kept_job, ordinary_job, finish_file }
    }

    /// A job guard holds its attempt's lock for as long as it lives.
    fn is_running(&self, job: &JobId) -> bool {
        self.a.first_attempt(job).lock().is_err()
    }

    /// Waits until the kept job's guard has exited.
    async fn until_kept_job_exits(&self) {
        testkit::eventually_true(TIMEOUT, "the kept job's guard exits", || !self.is_running(&self.kept_job))
            .await;
    }

    fn guard_pid(&self, job: &JobId) -> i32 {
        self.a.first_attempt(job).holder().expect("a guard holds the attempt's lock")
    }

    /// Partitions node `a`, waits until the guard of the ordinary job has exited, and then expires the node's lease.
    async fn partition(&self) {
        let lease = self.a.node.session().borrow().clone().expect("the node is registered").lease;
        self.kv.end_watches_at_next_batch(true);
        self.kv.set_partitioned(true);
        until_guard_is_gone(&self.a.first_attempt(&self.ordinary_job)).await;
        self.cluster.kv.revoke(lease);
    }

    fn reconnect(&self) {
        self.kv.end_watches_at_next_batch(false);
        self.kv.set_partitioned(false);
    }

    /// Waits until the current incarnation of node `a` owns the kept job.
    async fn until_owned_again(&self) {
        let (owner, node) = (JobOwnerKey::new(&self.kept_job), NodeKey { node: "a".into() });
        let scope = Scope::nodes().and_job(&self.kept_job);
        self.cluster
            .until("the node to own the kept job again", scope, |view| {
                let node = view.get(&node).unwrap()?;
                let owner = view.get(&owner).unwrap()?;
                // A node's incarnation is the revision at which it registered.
                (owner.incarnation == node.create_revision).then_some(())
            })
            .await;
    }

    async fn force_cancel(&self) {
        let request =
            Cancel { job: self.kept_job.clone(), reason: "cancelled".into(), retention: 0, now_ms: 0 };
        let scope = Scope::default().and_job(&self.kept_job).and_nodes();
        commit(&*self.cluster.kv, &scope, |view| cancel_by_force(view, &request)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_job_survives_two_outages_and_finishes_in_its_first_attempt() {
    let fixture = Fixture::start().await;
    let guard_pid = fixture.guard_pid(&fixture.kept_job);
    let before_outages = fixture.cluster.job(&fixture.kept_job).await;
    // The ordinary job leaves node `a` in the first outage, so its failover is checked only then.
    for round in 0..2 {
        fixture.partition().await;
        if round == 0 {
            // The ordinary job was killed at its deadline, before the lease expired, and fails over.
            let exit = fixture
                .a
                .first_attempt(&fixture.ordinary_job)
                .read_exit()
                .unwrap()
                .expect("the job ended before the lease expired");
            assert_eq!(exit.cause, Cause::Deadline);
            let moved = fixture
                .cluster
                .until_job(&fixture.ordinary_job, "the failover", |job| job.attempt == 2)
                .await;
            assert_eq!(moved.attempts[1].owner.node, "b");
        }
        assert!(fixture.is_running(&fixture.kept_job), "the outage killed the kept job");
        fixture.reconnect();
        fixture.until_owned_again().await;
        let now = fixture.cluster.job(&fixture.kept_job).await;
        assert_eq!(now.attempt, 1);
        assert_eq!(now.state, JobState::Running);
        assert_eq!(fixture.guard_pid(&fixture.kept_job), guard_pid);
        assert!(fixture.is_running(&fixture.kept_job), "the node killed the kept job when it reconnected");
    }
    std::fs::write(&fixture.finish_file, "").unwrap();
    let (state, _, done) = fixture.cluster.until_ended(&fixture.kept_job).await;
    assert_eq!((state, done.attempt), (JobState::Finished, 1));
    assert_eq!(done.attempts, before_outages.attempts);
    fixture.cluster.until_ended(&fixture.ordinary_job).await;
    fixture.a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_job_that_exits_during_an_outage_is_reported_afterwards() {
    let fixture = Fixture::start().await;
    // Cut the node off before the programs exit, so that it cannot report their exits.
    fixture.kv.set_partitioned(true);
    std::fs::write(&fixture.finish_file, "").unwrap();
    fixture.partition().await;
    fixture.until_kept_job_exits().await;
    fixture.reconnect();
    let (state, exit, done) = fixture.cluster.until_ended(&fixture.kept_job).await;
    assert_eq!(state, JobState::Finished);
    assert_eq!(exit.code, Some(0));
    assert_eq!(done.attempt, 1);
    fixture.a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_cancelled_kept_job_ends_immediately_and_is_killed_when_its_node_reconnects() {
    let fixture = Fixture::start().await;
    fixture.partition().await;
    fixture.force_cancel().await;
    let (state, exit, _) = fixture.cluster.until_ended(&fixture.kept_job).await;
    assert_eq!(state, JobState::Canceled);
    assert!(exit.text.contains("node a was unreachable"), "{}", exit.text);
    assert!(
        fixture.is_running(&fixture.kept_job),
        "the partitioned node cannot know of the cancellation yet"
    );
    let reconnected_at = Instant::now();
    fixture.reconnect();
    fixture.until_kept_job_exits().await;
    // `raft-tests/tests/system/kept.rs` checks this latency with real node processes.
    println!("the job was killed {:?} after the node reconnected", reconnected_at.elapsed());
    fixture.a.stop().await;
}

/// The node stops during the outage, which kills the job's process. Only the node's next process, on the same work
/// directory, can confirm that the job is dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_job_whose_node_stops_in_an_outage_restarts_only_when_the_node_returns() {
    let fixture = Fixture::start().await;
    fixture.partition().await;
    fixture.a.stop().await;
    assert!(!fixture.is_running(&fixture.kept_job), "the job outlived its node");
    let record = fixture.cluster.job(&fixture.kept_job).await;
    assert_eq!(record.attempt, 1, "no other node may start the job");
    assert_eq!(record.state, JobState::Running, "no other node may start the job");
    fixture.reconnect();
    let restarted = fixture.cluster.node_with(options_with_slots(&fixture.cluster, "a", 8)).await;
    let moved = fixture.cluster.until_job(&fixture.kept_job, "the next start", |job| job.attempt == 2).await;
    assert_eq!(moved.failures, 0);
    std::fs::write(&fixture.finish_file, "").unwrap();
    let (state, _, done) = fixture.cluster.until_ended(&fixture.kept_job).await;
    assert_eq!((state, done.attempt), (JobState::Finished, 2));
    restarted.stop().await;
}
