//! Tests replicas that are running but unhealthy, because they have lost their quorum or their disk hangs.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Net as _, Seams, TcpNet, Threads, Workers};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use futures_util::future::BoxFuture;
use replica::{Ports, Replica, ReplicaOptions};
use replica::{SystemClock, SystemRng};
use server_runtime::Shutdown;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

use crate::http::{HttpResponse, http};
use crate::rig::{ThreeReplicas, channel, put, within};

/// The `leader` in a status response when the replica knows of none.
const NO_LEADER: u64 = 0;

/// Polls `Status` until the response satisfies `holds`, and returns that response.
async fn wait_for_status(
    replica: &Replica,
    holds: impl Fn(&pb::StatusResponse) -> bool,
) -> pb::StatusResponse {
    let mut client = MaintenanceClient::new(channel(replica.client_addr()).await);
    let polling = async {
        loop {
            let status = client.status(pb::StatusRequest {}).await.unwrap().into_inner();
            if holds(&status) {
                return status;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    within("the status", polling).await
}

/// Asserts that `/metrics` contains each of these lines.
async fn assert_metrics(replica: &Replica, samples: &[&str]) {
    let metrics = http(replica.client_addr(), "/metrics").await.body;
    for sample in samples {
        assert!(metrics.lines().any(|line| line == *sample), "{sample}");
    }
}

async fn kill_followers(three: &mut ThreeReplicas, leader: usize) -> [usize; 2] {
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for follower in followers {
        three.kill(follower).await;
    }
    followers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_reports_no_leader() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    kill_followers(&mut three, leader).await;
    let status = wait_for_status(three.replica(leader), |status| !status.errors.is_empty()).await;
    assert_eq!(status.leader, NO_LEADER);
    assert_eq!(status.errors, vec!["etcdserver: no leader".to_owned()]);
    assert_metrics(
        three.replica(leader),
        &["etcd_server_is_leader 0", "metastore_raft_is_leader 0", "metastore_healthy 0"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_outage_does_not_count_against_a_lease_ttl() {
    const TTL: i64 = 600;
    const OUTAGE: Duration = Duration::from_secs(6);
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let mut leases = LeaseClient::new(three.channel(leader).await);
    let granted = Instant::now();
    leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: TTL }).await.unwrap();
    let followers = kill_followers(&mut three, leader).await;
    sleep(OUTAGE).await;
    three.reopen(&followers).await;
    // This write waits until the cluster commits again.
    put(&mut three.kv(leader).await, "k", "v").await;

    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
    let used = TTL - leases.lease_time_to_live(request).await.unwrap().into_inner().ttl;
    // Allow 3 s of slack: lease time runs until the outage is noticed, and both durations are rounded to seconds.
    let limit = (granted.elapsed() - OUTAGE).as_secs() as i64 + 3;
    assert!(used <= limit, "the lease has lost {used} s, and the limit is {limit} s");
}

/// Blocks every write to the Raft log while the test holds the write lock.
struct HangingDisk(Arc<RwLock<()>>);

impl Workers for HangingDisk {
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> std::io::Result<()> {
        Threads.dedicated(name, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        Threads.blocking(work);
    }

    // The replica awaits this future as the simulated latency of a disk operation.
    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        let lock = self.0.clone();
        Some(Box::pin(async move { drop(lock.read().await) }))
    }
}

async fn start_on(disk: HangingDisk, options: ReplicaOptions) -> Replica {
    let ports = Ports {
        client: TcpNet.bind(&options.listen_client.to_string()).await.unwrap(),
        peer: TcpNet.bind(&options.listen_peer.to_string()).await.unwrap(),
        metrics: None,
    };
    let raft = options.raft(options.listen_client, options.listen_peer).unwrap();
    let seams = Seams {
        clock: Arc::new(SystemClock::new()),
        rng: Arc::new(SystemRng),
        disk: Arc::new(raft_storage::RealDisk),
        net: Arc::new(TcpNet),
        workers: Arc::new(disk),
    };
    let replica = Replica::start_with(options, raft, seams, ports, &Shutdown::new(), |_| ()).await.unwrap();
    within("a leader", replica.ready()).await;
    replica
}

/// Restarts a replica on a [`HangingDisk`]. Returns the replica and a lock. The disk hangs while the test holds
/// the guard from `write()`.
async fn restart_on_hanging_disk(three: &mut ThreeReplicas, index: usize) -> (Replica, Arc<RwLock<()>>) {
    three.shut_down(index).await;
    let disk_lock = Arc::new(RwLock::new(()));
    (start_on(HangingDisk(disk_lock.clone()), three.options[index].clone()).await, disk_lock)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_hangs_is_not_healthy() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let (follower, disk_lock) = restart_on_hanging_disk(&mut three, (leader + 1) % 3).await;

    let hang = disk_lock.write().await;
    // The other two replicas commit this write, while the follower hangs in syncing it.
    put(&mut three.kv(leader).await, "k", "v").await;
    wait_for_status(&follower, |status| status.errors.iter().any(|error| error.contains("disk is stalled")))
        .await;
    for probe in ["/readyz", "/health"] {
        let HttpResponse { status, body } = http(follower.client_addr(), probe).await;
        assert!(status == 503 && body.contains("disk is stalled"), "{probe}: {status} {body}");
    }
    assert_eq!(
        http(follower.client_addr(), "/livez").await.status,
        200,
        "/livez must pass, as a restart would not help"
    );
    assert_metrics(&follower, &["metastore_healthy 0"]).await;

    drop(hang);
    put(&mut KvClient::new(channel(follower.client_addr()).await), "k", "w").await;
    wait_for_status(&follower, |status| status.errors.is_empty()).await;
    within("a quorum", follower.ready()).await;
    assert_metrics(&follower, &["metastore_healthy 1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_commit_reports_no_quorum() {
    let mut three = ThreeReplicas::start().await;
    let index = three.leader();
    let (_follower, disk_lock) = restart_on_hanging_disk(&mut three, (index + 1) % 3).await;
    // With the other follower dead, every commit needs the follower whose disk will hang.
    three.kill((index + 2) % 3).await;
    let leader = three.replica(index);
    let mut kv = three.kv(index).await;

    let hang = disk_lock.write().await;
    // The follower still responds to heartbeats, so only a write that cannot commit reveals the missing quorum.
    kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap_err();
    wait_for_status(leader, |status| status.leader == NO_LEADER).await;
    assert_eq!(http(leader.client_addr(), "/readyz").await.status, 503);
    assert_metrics(leader, &["metastore_raft_has_leader 0", "metastore_healthy 0"]).await;

    drop(hang);
    wait_for_status(leader, |status| status.errors.is_empty()).await;
    put(&mut kv, "k", "v").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_hanging_disk_transfers_leadership_only_to_a_faster_replica() {
    let mut three = ThreeReplicas::start().await;
    let mut replicas = Vec::new();
    for index in 0..3 {
        replicas.push(restart_on_hanging_disk(&mut three, index).await);
    }
    let (any_replica, _) = &replicas[0];
    put(&mut KvClient::new(channel(any_replica.client_addr()).await), "k", "v").await;
    // Sort the leader last.
    replicas.sort_by_key(|(replica, _)| replica.raft().status().borrow().is_leader());
    let [(follower, first_disk), (_, second_disk), (leader, leader_disk)] = &replicas[..] else {
        unreachable!()
    };
    let (old_leader, old_term) = leader.raft().status().borrow().leadership();
    // Let the earlier write finish syncing, so that a follower's next sync is for the write below.
    sleep(Duration::from_millis(500)).await;

    // While all three disks hang, no follower is faster, so the leader stays.
    let followers_hang = [first_disk.write().await, second_disk.write().await];
    let leader_hangs = leader_disk.write().await;
    let mut kv = KvClient::new(channel(follower.client_addr()).await);
    let write = tokio::spawn(async move { put(&mut kv, "k", "w").await });
    // This is well above the margin after which a stalled leader transfers leadership (`raft.election.max`, 0.8 s).
    sleep(Duration::from_secs(3)).await;
    assert_eq!(leader.raft().status().borrow().leadership(), (old_leader, old_term));

    // Once the followers' disks recover, the leader transfers leadership.
    drop(followers_hang);
    write.await.unwrap();
    // Write once more. On a busy machine the first write may have arrived while the leader's disk was still busy with
    // an earlier operation, and then it does not show that the followers are faster.
    put(&mut KvClient::new(channel(follower.client_addr()).await), "k", "x").await;
    wait_for_status(follower, |status| status.leader != NO_LEADER && Some(status.leader) != old_leader).await;
    drop(leader_hangs);
}
