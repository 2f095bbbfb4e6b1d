//! Kills and pauses real replicas. Acknowledged writes must survive the kill of all replicas, even during a checkpoint
//! (Raft snapshot), and a paused leader must serve no stale read. `ROUNDS=60` sets the number of kills and pauses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use kv_client::{EtcdKv, EtcdOptions, Kv};
use kv_types::{PutRequest, RangeRequest, Revision};
use parking_lot::Mutex;
use raft_tests::process_faults::{Stopped, leader};
use raft_tests::{RECOVERY, store_client};
use testkit::{Cluster, ClusterOptions, eventually, eventually_async};
use tokio::task::{JoinSet, block_in_place};

fn client(cluster: &Cluster, endpoint: &str) -> EtcdKv {
    store_client(cluster, &[endpoint.to_owned()], EtcdOptions::default())
}

fn put(key: String, value: String) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_puts_survive_the_death_of_all_three_replicas() {
    let mut cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let kv = Arc::new(store_client(&cluster, &cluster.endpoints, EtcdOptions::default()));
    let mut puts = JoinSet::new();
    for client in 0..10 {
        let kv = kv.clone();
        puts.spawn(async move {
            for number in 0..100 {
                let key = format!("survives/{client}/{number:03}");
                let value = format!("value {client} {number}");
                kv.put(put(key, value)).await.expect("the put is acknowledged");
            }
        });
    }
    while let Some(result) = puts.join_next().await {
        result.unwrap();
    }
    for name in ["replica-1", "replica-2", "replica-3"] {
        cluster.kill(name);
    }
    cluster.restart_all(&["replica-1", "replica-2", "replica-3"]);
    let kv = store_client(&cluster, &cluster.endpoints, EtcdOptions::default());
    let found = eventually_async(Duration::from_secs(30), "the cluster reads again", || async {
        kv.range(RangeRequest::prefix("survives/")).await.map_err(|e| e.to_string())
    })
    .await;
    assert_eq!(found.value.count, 1000);
    for kv in &found.value.kvs {
        let key = std::str::from_utf8(&kv.key).unwrap();
        let mut parts = key.split('/').skip(1);
        let (client, number) = (parts.next().unwrap(), parts.next().unwrap());
        let expected = format!("value {client} {}", number.parse::<u32>().unwrap());
        assert_eq!(kv.value, expected.as_bytes(), "{key}");
    }
}

/// The low `checkpoint.min-log-bytes` makes checkpoints frequent, so that a kill can interrupt one.
#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_replica_that_is_killed_again_and_again_opens_every_time() {
    let options = ClusterOptions::new(1, 0, 0).set("checkpoint.min-log-bytes", "64KiB"); // One replica.
    let mut cluster = Cluster::start(&options);
    let acknowledged: Arc<Mutex<Vec<String>>> = Arc::default();
    for round in 0..testkit::rounds(testkit::campaign_size(2, 6)) {
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            let (kv, acknowledged) = (client(&cluster, &cluster.endpoints[0]), acknowledged.clone());
            writers.spawn(async move {
                for number in 0.. {
                    let key = format!("killed/{round}/{writer}/{number}");
                    if kv.put(put(key.clone(), "v".repeat(2_000))).await.is_err() {
                        return;
                    }
                    acknowledged.lock().push(key);
                }
            });
        }
        tokio::time::sleep(Duration::from_millis(rand::random_range(100..1_000))).await;
        block_in_place(|| {
            cluster.kill("replica-1");
            cluster.restart("replica-1");
        });
        writers.shutdown().await;
    }
    let kv = client(&cluster, &cluster.endpoints[0]);
    let acknowledged = std::mem::take(&mut *acknowledged.lock());
    assert!(!acknowledged.is_empty());
    for key in acknowledged {
        let found = kv.range(RangeRequest::get(key.clone())).await.expect("the read succeeds");
        assert_eq!(found.value.count, 1, "{key} was acknowledged");
    }
}

/// A deposed leader that resumes must not confirm a read with heartbeat responses from before its pause.
/// Each replica has one writer and four readers. A read must see the highest revision acknowledged before it began.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_serves_no_stale_read() {
    let cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let acknowledged = Arc::new(AtomicI64::new(0));
    let done = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for endpoint in &cluster.endpoints {
        let (kv, max_acked, writer_done) = (client(&cluster, endpoint), acknowledged.clone(), done.clone());
        clients.spawn(async move {
            while !writer_done.load(Ordering::SeqCst) {
                // A put to the paused replica times out.
                if let Ok(written) = kv.put(put("counter".into(), "v".into())).await {
                    max_acked.fetch_max(written.revision, Ordering::SeqCst);
                }
            }
        });
        for _ in 0..4 {
            let (kv, acknowledged, done) = (client(&cluster, endpoint), acknowledged.clone(), done.clone());
            clients.spawn(async move {
                while !done.load(Ordering::SeqCst) {
                    let last_acked: Revision = acknowledged.load(Ordering::SeqCst);
                    if let Ok(read) = kv.range(RangeRequest::get("counter")).await {
                        let read_revision = read.value.kvs.first().map_or(0, |kv| kv.mod_revision);
                        assert!(
                            read_revision >= last_acked,
                            "{read_revision} was read after {last_acked} was acknowledged"
                        );
                    }
                }
            });
        }
    }
    for round in 0..testkit::rounds(2) {
        let find_leader = || leader(&cluster).ok_or_else(|| "no leader".to_owned());
        let name = block_in_place(|| eventually(RECOVERY, "a leader", find_leader));
        let before = acknowledged.load(Ordering::SeqCst);
        // Pause the leader with SIGSTOP until `paused` is dropped. Either duration lets the others elect a new leader.
        let paused = Stopped::stop(&[cluster.pids[&name]]);
        tokio::time::sleep(Duration::from_millis(if round % 2 == 0 { 2_500 } else { 3_500 })).await;
        drop(paused);
        eventually_async(RECOVERY, "writes resume", || async {
            let latest = acknowledged.load(Ordering::SeqCst);
            if latest > before + 100 { Ok(()) } else { Err(format!("{latest} after {before}")) }
        })
        .await;
    }
    done.store(true, Ordering::SeqCst);
    while let Some(result) = clients.join_next().await {
        result.expect("no read was stale");
    }
}
