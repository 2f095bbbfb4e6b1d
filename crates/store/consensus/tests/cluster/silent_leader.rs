//! Tests that followers replace a frozen leader without waiting for its lease to expire, and keep a leader that is only
//! busy. They tell the two apart by beacons: liveness signals that the leader sends from a dedicated thread.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use consensus::{BoxFuture, Threads, Workers};
use tokio::runtime::{Builder, Runtime};

use crate::common::*;

/// How long followers wait for a beacon before they replace the leader.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Like the production `Threads`, but sends beacons from a task on the runtime instead of from a dedicated thread.
struct BeaconsOnRuntime;

impl Workers for BeaconsOnRuntime {
    // Beacons are sent by `Workers::periodic`. `Threads` overrides that method to start a thread. This type keeps the
    // trait's default, which spawns a task.

    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        Threads.dedicated(name, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        Threads.blocking(work);
    }
}

/// What the followers observe while the leader's runtime is blocked.
enum BlockedLeader {
    /// Its beacons stop too, as after `SIGSTOP`.
    LooksFrozen,
    /// Its beacons continue, as in production when the runtime is overloaded.
    LooksBusy,
}

/// A cluster whose first replica is the leader and runs on its own Tokio runtime. The followers' election timeouts are
/// longer than the test, so only missing beacons can trigger an election.
struct BeaconCluster {
    cluster: Cluster,
    leaders_runtime: Option<Runtime>,
    /// The term in which the first replica became the leader.
    term: u64,
}

impl BeaconCluster {
    async fn start(replicas: usize, when_blocked: BlockedLeader) -> Self {
        let mut cluster = Cluster::prepare(replicas, default_options).await;
        let mut first = cluster.nodes.remove(0);
        first.seams.workers = match when_blocked {
            BlockedLeader::LooksFrozen => Arc::new(BeaconsOnRuntime),
            BlockedLeader::LooksBusy => Arc::new(Threads),
        };
        // The replica binds its port again when it starts, so that the socket belongs to its own runtime.
        first.close_port();
        // These networks are never cut. They only report the beacons that each follower receives.
        let mut nets = Vec::new();
        for node in &mut cluster.nodes {
            nets.push(node.use_cuttable_net().await);
            let timing = &mut node.options.timing;
            timing.election_min = 10 * TIMEOUT;
            timing.election_max = 20 * TIMEOUT;
            timing.failure_timeout = Some(FAILURE_TIMEOUT);
        }
        let leaders_runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let handle = leaders_runtime.handle().clone();
        let first = tokio::task::spawn_blocking(move || {
            handle.block_on(first.start());
            first
        });
        futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
        cluster.nodes.insert(0, first.await.unwrap());
        let mut setup = Self { cluster, leaders_runtime: Some(leaders_runtime), term: 0 };
        setup.cluster.wait_until_serving().await;
        // Followers subscribe to beacons only once they have applied the cluster's feature level.
        for i in 0..replicas {
            wait_for_cluster_info(setup.cluster.at(i)).await;
        }
        setup.make_first_replica_leader().await;
        for net in nets {
            let beacon = net.wait_for_beacon_from(&setup.cluster.nodes[0].options.peer_addr);
            tokio::time::timeout(TIMEOUT, beacon).await.expect("each follower subscribes to beacons");
        }
        setup
    }

    /// Transfers the leadership to replica 0, and records the term.
    async fn make_first_replica_leader(&mut self) {
        let first = self.cluster.at(0).status().borrow().member_id;
        for _ in 0..10 {
            wait_for_same_state(&self.cluster).await;
            let leader = self.cluster.leader().await;
            if leader == 0 {
                self.term = self.cluster.at(0).status().borrow().term;
                return;
            }
            self.cluster.at(leader).transfer_leader(first).await;
            write(self.cluster.at(0), "transfer", "v").await; // Waits until a leader accepts writes.
        }
        panic!("the first replica did not become the leader");
    }

    /// Blocks the leader's runtime until the returned sender is dropped.
    async fn block_leaders_runtime(&self) -> mpsc::Sender<()> {
        let (resume, resumed) = mpsc::channel();
        let (report_blocked, blocked) = tokio::sync::oneshot::channel();
        self.leaders_runtime.as_ref().unwrap().spawn(async move {
            report_blocked.send(()).unwrap();
            let _ = resumed.recv(); // Blocks the runtime's only worker thread.
        });
        blocked.await.unwrap();
        resume
    }
}

impl Drop for BeaconCluster {
    fn drop(&mut self) {
        self.leaders_runtime.take().unwrap().shutdown_background();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_is_replaced_within_its_lease_and_serves_no_stale_read() {
    for replicas in [3, 5] {
        // Try up to three times. On a busy machine two followers can campaign at once, and one deposes the other. The
        // election timeout would resolve that, but here it is longer than the test.
        assert!(
            is_leader_replaced(replicas).await
                || is_leader_replaced(replicas).await
                || is_leader_replaced(replicas).await
        );
    }
}

/// Freezes the leader, and returns whether a new leader commits a write.
async fn is_leader_replaced(replicas: usize) -> bool {
    let mut setup = BeaconCluster::start(replicas, BlockedLeader::LooksFrozen).await;
    write(setup.cluster.at(0), "k", "old").await;
    let frozen = setup.block_leaders_runtime().await;
    let is_replaced = setup.cluster.at(1).propose(client_flow(), &put("k", "new"), TIMEOUT / 2).await.is_ok();
    drop(frozen);
    if is_replaced {
        assert_eq!(read(setup.cluster.at(0), "k").await.as_deref(), Some("new"));
        assert_eq!(version(setup.cluster.at(0), "k"), 2, "the forwarded write was applied once");
    }
    setup.cluster.stop().await;
    is_replaced
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_leader_is_not_replaced() {
    let mut setup = BeaconCluster::start(3, BlockedLeader::LooksBusy).await;
    let busy = setup.block_leaders_runtime().await;
    // The write times out: the leader is blocked, and no follower takes over although `FAILURE_TIMEOUT` passes.
    assert!(try_write(setup.cluster.at(1), "meanwhile", 3 * FAILURE_TIMEOUT).await.is_err());
    drop(busy);
    write(setup.cluster.at(1), "k", "v").await;
    assert_eq!(setup.cluster.at(1).status().borrow().term, setup.term);
    setup.cluster.stop().await;
}
