//! Tests cluster bootstrap and restarts, and the startup errors for an emptied data directory or one of another
//! cluster.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use consensus::{BoxFuture, StartError, Threads, Workers};
use kv_types::limits::FEATURE_LEVEL;

use crate::common::*;

/// Returns the feature level (the cluster's protocol version) that an identity file records in its second byte.
fn feature_level_in(identity_file: &[u8]) -> u32 {
    u32::from(identity_file[1])
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_form_a_cluster_and_each_accepts_writes() {
    let mut cluster = Cluster::start(3, default_options).await;
    for i in 0..3 {
        write(cluster.at(i), &format!("from-{i}"), "x").await;
    }
    for reader in 0..3 {
        for i in 0..3 {
            assert_eq!(read(cluster.at(reader), &format!("from-{i}")).await.as_deref(), Some("x"));
        }
    }
    let status = wait_for(cluster.at(0), |status| status.members.len() == 3).await;
    assert!(
        status
            .members
            .iter()
            .all(|m| m.voter && m.member.client_addr == format!("client-of-{}", m.member.name))
    );
    wait_for_same_state(&cluster).await;
    wait_for_cluster_info(cluster.at(2)).await;
    let info = cluster.at(2).core().read().cluster().cloned().unwrap();
    assert_eq!(info.cluster_id, status.cluster_id);
    assert_eq!(&info.name[..], b"test");
    assert_eq!(info.feature_level, FEATURE_LEVEL);
    for node in &cluster.nodes {
        let is_marked = || feature_level_in(&std::fs::read(node.path("identity")).unwrap()) == FEATURE_LEVEL;
        testkit::eventually_true(TIMEOUT, "the directory records the feature level", is_marked).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_forms_a_cluster_and_restarts() {
    let mut cluster = Cluster::start(1, default_options).await;
    write(cluster.at(0), "k", "v").await;
    assert_eq!(read(cluster.at(0), "k").await.as_deref(), Some("v"));
    cluster.nodes[0].stop().await;
    cluster.nodes[0].start().await;
    assert_eq!(read(cluster.at(0), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

/// Worker threads that add a random latency of up to 50 ms to each disk operation.
struct UnevenDisk;

impl Workers for UnevenDisk {
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        Threads.dedicated(name, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        Threads.blocking(work);
    }

    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        let latency = Duration::from_millis(seams().rng.next_u64() % 50);
        // Only dedicated threads await this future, so it may block.
        Some(Box::pin(async move { std::thread::sleep(latency) }))
    }
}

/// Bootstrap races with the writing of the first log entries. Random latency varies their order.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_forms_a_cluster_despite_random_disk_latency() {
    for _ in 0..4 {
        let forming = (0..10).map(|_| async {
            let mut cluster = Cluster::prepare(1, default_options).await;
            cluster.nodes[0].seams.workers = Arc::new(UnevenDisk);
            cluster.nodes[0].start().await;
            cluster.wait_until_serving().await;
            write(cluster.at(0), "k", "v").await;
            cluster.stop().await;
        });
        futures_util::future::join_all(forming).await;
    }
}

/// Worker threads that delay each blocking task by 300 ms.
#[derive(Default)]
struct LateWorkers {
    submitted: AtomicUsize,
    done: Arc<AtomicUsize>,
}

impl Workers for LateWorkers {
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        Threads.dedicated(name, work)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.submitted.fetch_add(1, Ordering::SeqCst);
        let done = self.done.clone();
        Threads.blocking(Box::new(move || {
            std::thread::sleep(Duration::from_millis(300));
            work();
            done.fetch_add(1, Ordering::SeqCst);
        }));
    }
}

/// Another process may open the directory as soon as the replica has stopped, so no write may still be pending.
#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_a_pending_write_of_the_identity_file() {
    // The pending write records the feature level. An attempt proves something only if that write happened. On a busy
    // machine, the replica can stop before the write is queued, so retry.
    for _ in 0..10 {
        if level_after_an_early_stop().await == FEATURE_LEVEL {
            return;
        }
    }
    panic!("the feature level was never written");
}

/// Stops a replica while a write of its identity file is pending, and returns the feature level in that file. Asserts
/// that the file does not change after the stop.
async fn level_after_an_early_stop() -> u32 {
    let mut cluster = Cluster::prepare(1, default_options).await;
    let workers = Arc::new(LateWorkers::default());
    cluster.nodes[0].seams.workers = workers.clone();
    cluster.nodes[0].start().await;
    wait_for_cluster_info(cluster.at(0)).await;
    // The write is queued when the feature level is applied, and begins 300 ms later. Stop the replica between the two.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let begun = std::time::Instant::now();
    cluster.nodes[0].stop().await;
    let identity = std::fs::read(cluster.nodes[0].path("identity")).unwrap();
    while workers.done.load(Ordering::SeqCst) < workers.submitted.load(Ordering::SeqCst) {
        assert!(begun.elapsed() < TIMEOUT, "the blocking tasks did not finish");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(
        std::fs::read(cluster.nodes[0].path("identity")).unwrap(),
        identity,
        "the file was written after the stop"
    );
    feature_level_in(&identity)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_restart_keeps_the_cluster_id_and_all_keys() {
    let mut cluster = Cluster::start(3, default_options).await;
    for i in 0..50 {
        write(cluster.at(i % 3), &format!("k{i}"), "v").await;
    }
    let id = cluster.at(0).status().borrow().cluster_id;
    cluster.stop().await;
    futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    assert_eq!(cluster.at(0).status().borrow().cluster_id, id);
    for i in 0..50 {
        assert_eq!(read(cluster.at(i % 3), &format!("k{i}")).await.as_deref(), Some("v"));
    }
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_with_the_same_names_is_rejected() {
    let (mut ours, mut theirs) =
        (Cluster::start(3, default_options).await, Cluster::start(3, default_options).await);
    ours.nodes[2].stop().await;
    theirs.nodes[2].stop().await;
    let own_dir = ours.nodes[2].options.data_dir.clone();
    ours.nodes[2].options.data_dir = theirs.nodes[2].options.data_dir.clone();
    let error = ours.nodes[2].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Rejected(why) if why.contains("another cluster")), "{error}");
    // With their own directories, both replicas rejoin their clusters.
    ours.nodes[2].options.data_dir = own_dir;
    ours.nodes[2].start().await;
    theirs.nodes[2].start().await;
    write(ours.at(2), "k", "v").await;
    write(theirs.at(2), "k", "v").await;
    ours.stop().await;
    theirs.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_emptied_directory_is_rejected() {
    let mut cluster = Cluster::start(3, default_options).await;
    write(cluster.at(0), "k", "v").await;
    cluster.nodes[0].stop().await;
    cluster.nodes[0].remove_data_dir();
    let error = cluster.nodes[0].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Rejected(why) if why.contains("re-add")), "{error}");
    // The other two members still have a quorum.
    write(cluster.at(1), "k", "w").await;
    cluster.stop().await;
}

/// A missing log directory may only have been moved. The operator confirms the loss by creating an empty one, and the
/// leader then refills the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_log_is_gone_starts_only_with_an_empty_log_directory() {
    let mut cluster = Cluster::start(3, default_options).await;
    write(cluster.at(0), "k", "v").await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].remove_dir("log");
    let error = cluster.nodes[1].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Identity(why) if why.contains("create the empty")), "{error}");
    std::fs::create_dir(cluster.nodes[1].path("log")).unwrap();
    cluster.nodes[1].start().await;
    cluster.wait_until_serving().await;
    assert_eq!(read(cluster.at(1), "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_fails_with_a_changed_cluster_or_node_name_or_a_directory_in_use() {
    let mut cluster = Cluster::start(1, default_options).await;
    cluster.stop().await;
    let node = &mut cluster.nodes[0];
    let good = node.options.clone();
    node.options.cluster_name = "other".into();
    let error = node.try_start().await.unwrap_err();
    assert!(error.to_string().contains("belongs to cluster \"test\""), "{error}");
    node.options = good.clone();
    node.options.node_name = "other".into();
    let error = node.try_start().await.unwrap_err();
    assert!(error.to_string().contains("belongs to replica \"r1\""), "{error}");
    node.options = good;
    node.start().await;
    let second = node.try_start_duplicate().await.unwrap_err();
    assert!(second.to_string().contains("in use"), "{second}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_different_cluster_names_do_not_form_a_cluster() {
    let mut cluster = Cluster::prepare(2, default_options).await;
    cluster.nodes[1].options.cluster_name = "other".into();
    let mut nodes = cluster.nodes.iter_mut();
    let (a, b) = (nodes.next().unwrap(), nodes.next().unwrap());
    let both = async { tokio::join!(a.try_start(), b.try_start()) };
    assert!(tokio::time::timeout(Duration::from_secs(1), both).await.is_err(), "neither may form a cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_client_address_is_published_in_the_membership() {
    let mut cluster = Cluster::start(3, default_options).await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].options.client_addr = "moved".into();
    cluster.nodes[1].start().await;
    let moved =
        |status: &consensus::RaftStatus| status.members.iter().any(|m| m.member.client_addr == "moved");
    wait_for(cluster.at(0), moved).await;
    wait_for(cluster.at(2), moved).await;
    cluster.stop().await;
}
