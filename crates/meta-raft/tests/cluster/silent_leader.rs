//! Tests that followers replace a frozen leader without waiting for its lease to expire, and keep a leader that is only
//! busy. They tell the two apart by beacons: liveness signals that the leader sends from a dedicated thread.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use meta_raft::{BoxFuture, Priority, Threads, Workers};
use tokio::runtime::{Builder, Runtime};

use crate::common::*;

const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Leaves periodic work on the runtime, so that blocking the runtime silences the replica as `SIGSTOP` would.
struct BeaconsOnRuntime;

impl Workers for BeaconsOnRuntime {
    fn dedicated(&self, name: &str, priority: Priority, work: BoxFuture<'static, ()>) -> io::Result<()> {
        Threads.dedicated(name, priority, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        Threads.blocking(work);
    }
}

/// A cluster whose first replica is the leader and runs on its own Tokio runtime. The followers' election timeouts are
/// longer than the test, so only missing beacons can trigger an election.
struct Rig {
    cluster: Cluster,
    runtime: Option<Runtime>,
    term: u64,
}

impl Rig {
    async fn start(replicas: usize, workers: Arc<dyn Workers>) -> Self {
        let mut cluster = Cluster::prepare(replicas, |_| {}).await;
        let mut first = cluster.nodes.remove(0);
        first.seams.workers = workers;
        first.close_port();
        let mut nets = Vec::new();
        for node in &mut cluster.nodes {
            nets.push(node.use_cut_net().await);
            let timing = &mut node.options.timing;
            (timing.election_min, timing.election_max) = (10 * TIMEOUT, 20 * TIMEOUT);
            timing.failure_timeout = Some(FAILURE_TIMEOUT);
        }
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        let first = tokio::task::spawn_blocking(move || {
            handle.block_on(first.start());
            first
        });
        futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
        cluster.nodes.insert(0, first.await.unwrap());
        let mut rig = Self { cluster, runtime: Some(runtime), term: 0 };
        rig.cluster.wait_until_serving().await;
        for i in 0..replicas {
            wait_for_cluster_info(rig.cluster.at(i)).await;
        }
        rig.make_first_replica_leader().await;
        for net in nets {
            let beacon = net.wait_for_beacon_from(&rig.cluster.nodes[0].options.peer_addr);
            tokio::time::timeout(TIMEOUT, beacon).await.expect("each follower subscribes to beacons");
        }
        rig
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
            write(self.cluster.at(0), "transfer", "v").await;
        }
        panic!("the first replica did not become the leader");
    }

    /// Blocks the leader's runtime until the returned sender is dropped.
    async fn block_leader(&self) -> mpsc::Sender<()> {
        let (resume, resumed) = mpsc::channel();
        let (began, blocked) = tokio::sync::oneshot::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            began.send(()).unwrap();
            let _ = resumed.recv();
        });
        blocked.await.unwrap();
        resume
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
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
    let mut rig = Rig::start(replicas, Arc::new(BeaconsOnRuntime)).await;
    write(rig.cluster.at(0), "k", "old").await;
    let frozen = rig.block_leader().await;
    let is_replaced = rig.cluster.at(1).propose(&put("k", "new"), TIMEOUT / 2).await.is_ok();
    drop(frozen);
    if is_replaced {
        assert_eq!(read(rig.cluster.at(0), "k").await.as_deref(), Some("new"));
        assert_eq!(version(rig.cluster.at(0), "k"), 2, "the forwarded write was applied once");
    }
    rig.cluster.stop().await;
    is_replaced
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_leader_is_not_replaced() {
    let mut rig = Rig::start(3, Arc::new(Threads)).await;
    let busy = rig.block_leader().await;
    assert!(try_write(rig.cluster.at(1), "meanwhile", 3 * FAILURE_TIMEOUT).await.is_err());
    drop(busy);
    write(rig.cluster.at(1), "k", "v").await;
    assert_eq!(rig.cluster.at(1).status().borrow().term, rig.term);
    rig.cluster.stop().await;
}
