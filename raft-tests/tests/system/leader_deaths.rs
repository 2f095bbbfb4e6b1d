//! Kills or shuts down the leader of three real replicas while 64 clients write. Writes to the surviving replicas must
//! succeed: all of them after a shutdown, and 99% after a kill. No write may be applied twice, no acknowledged write may
//! be lost, no rejected write may be applied, and renewed leases must not expire.
//! `ROUNDS=30 cargo test --test system leader_deaths:: -- --nocapture` prints the counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kv_client::{EtcdKv, EtcdOptions, Kv, KvError};
use kv_types::{KeyRange, PutRequest, RangeRequest};
use parking_lot::Mutex;
use raft_tests::process_faults::{is_gone, leader, send};
use raft_tests::{RECOVERY, store_client};
use rustix::process::Signal;
use testkit::{Cluster, ClusterOptions, eventually, eventually_async};

const WRITERS: usize = 64;
const MIN_ACKNOWLEDGED_PER_MILLE: usize = 990;
const KEYS_PER_PAGE: i64 = 20_000;

struct Write {
    key: String,
    replica: usize,
    invoked_at: Instant,
    completed_at: Instant,
    outcome: Result<(), KvError>,
}

/// Clients that each write through one replica, until [`Self::finish`] is called.
struct Writers {
    stop: Arc<AtomicBool>,
    writes: Arc<Mutex<Vec<Write>>>,
    tasks: tokio::task::JoinSet<()>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Self {
        let mut writers = Self { stop: Arc::default(), writes: Arc::default(), tasks: Default::default() };
        for client in 0..WRITERS {
            let replica = client % cluster.endpoints.len();
            let kv = connect(cluster, &cluster.endpoints[replica..=replica]);
            let (stop, writes) = (writers.stop.clone(), writers.writes.clone());
            writers.tasks.spawn(async move {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    // Each write has its own key, so a write that is applied twice leaves version 2.
                    let key = format!("w/{client:02}/{number:06}");
                    let request =
                        PutRequest { key: key.clone().into(), value: "v".into(), ..PutRequest::default() };
                    let invoked_at = Instant::now();
                    let outcome = kv.put(request).await.map(drop);
                    writes.lock().push(Write {
                        key,
                        replica,
                        invoked_at,
                        completed_at: Instant::now(),
                        outcome,
                    });
                }
            });
        }
        writers
    }

    /// Waits until each replica has acknowledged 50 more writes.
    async fn wait_for_progress(&self) {
        let from = self.writes.lock().len();
        eventually_async(RECOVERY, "writes through every replica", || async {
            let writes = self.writes.lock();
            let mut by_replica = [0; 3];
            writes[from..]
                .iter()
                .filter(|write| write.outcome.is_ok())
                .for_each(|write| by_replica[write.replica] += 1);
            if by_replica.iter().all(|count| *count >= 50) { Ok(()) } else { Err(format!("{by_replica:?}")) }
        })
        .await;
    }

    async fn finish(mut self) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result.expect("a writer panicked");
        }
        std::mem::take(&mut *self.writes.lock())
    }
}

fn connect(cluster: &Cluster, endpoints: &[String]) -> EtcdKv {
    // Longer than any election, so that an error comes from the store and not from the client's timeout.
    let options = EtcdOptions { call_timeout: Duration::from_secs(20), ..EtcdOptions::default() };
    store_client(cluster, endpoints, options)
}

/// The interval in which a replica was down. `replica` is its index in `Cluster::endpoints`.
struct Downtime {
    replica: usize,
    signalled_at: Instant,
    recovered_at: Instant,
}

fn restart_leader(cluster: &mut Cluster, signal: Signal) -> Downtime {
    let name = eventually(RECOVERY, "there is a leader", || leader(cluster).ok_or("none".to_owned()));
    let pid = cluster.pids[&name];
    let signalled_at = Instant::now();
    send(pid, signal);
    eventually(RECOVERY, "the leader exits", || if is_gone(pid) { Ok(()) } else { Err(name.clone()) });
    cluster.restart(&name);
    let number: usize = name.trim_start_matches("replica-").parse().expect("replica-N");
    Downtime { replica: number - 1, signalled_at, recovered_at: Instant::now() }
}

/// Asserts that no write was lost or applied twice. Returns how many writes went to surviving replicas, and how many of
/// those were acknowledged.
async fn check_writes(cluster: &Cluster, writes: &[Write], downtimes: &[Downtime]) -> (usize, usize) {
    let versions = versions(&connect(cluster, &cluster.endpoints)).await;
    let (mut sent, mut acknowledged) = (0, 0);
    for write in writes {
        let version = versions.get(&write.key).copied().unwrap_or(0);
        assert!(version <= 1, "{} was applied {version} times", write.key);
        assert!(version == 1 || write.outcome.is_err(), "{} was acknowledged and is lost", write.key);
        let rejected = matches!(write.outcome, Err(KvError::NotSent(_) | KvError::Rejected { .. }));
        assert!(version == 0 || !rejected, "{} was rejected but applied: {:?}", write.key, write.outcome);
        let was_down = |down: &Downtime| {
            down.replica == write.replica
                && write.invoked_at < down.recovered_at
                && write.completed_at > down.signalled_at
        };
        if !downtimes.iter().any(was_down) {
            sent += 1;
            match &write.outcome {
                Ok(()) => acknowledged += 1,
                Err(error) => println!(
                    "{} failed after {:?}: {error}",
                    write.key,
                    write.completed_at - write.invoked_at
                ),
            }
        }
    }
    (sent, acknowledged)
}

/// Returns the version of each key, which is the number of times it was written.
async fn versions(kv: &EtcdKv) -> BTreeMap<String, i64> {
    let mut versions = BTreeMap::new();
    let mut from = "w/".to_owned();
    loop {
        let range = KeyRange::between(from.clone(), "w0"); // '0' is the byte after '/'.
        let page = RangeRequest { range, limit: KEYS_PER_PAGE, keys_only: true, ..RangeRequest::default() };
        let read = || async { kv.range(page.clone()).await.map_err(|error| error.to_string()) };
        let found = eventually_async(RECOVERY, "a page is read", read).await.value;
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).expect("keys are UTF-8");
        versions.extend(found.kvs.iter().map(|kv| (text(&kv.key), kv.version)));
        match found.kvs.last() {
            Some(last) if found.more => from = text(&last.key) + "\0",
            _ => return versions,
        }
    }
}

async fn write_during_leader_restarts(signal: Signal) -> (usize, usize) {
    let mut cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let writers = Writers::start(&cluster);
    let mut downtimes = Vec::new();
    for _ in 0..testkit::rounds(testkit::campaign_size(1, 3)) {
        // The loop restarts one leader by default, and three with METASTORE_CAMPAIGNS=full.
        writers.wait_for_progress().await;
        downtimes.push(tokio::task::block_in_place(|| restart_leader(&mut cluster, signal)));
    }
    writers.wait_for_progress().await;
    let writes = writers.finish().await;
    let (sent, acknowledged) = check_writes(&cluster, &writes, &downtimes).await;
    println!("{signal:?} x {}: {acknowledged} of {sent} writes to survivors acknowledged", downtimes.len());
    (sent, acknowledged)
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_almost_all_writes_to_survivors_succeed_when_the_leader_is_killed() {
    let (sent, acknowledged) = write_during_leader_restarts(Signal::KILL).await;
    assert!(acknowledged * 1000 >= sent * MIN_ACKNOWLEDGED_PER_MILLE, "{acknowledged} of {sent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_all_writes_to_survivors_succeed_when_the_leader_shuts_down() {
    let (sent, acknowledged) = write_during_leader_restarts(Signal::TERM).await;
    assert_eq!(acknowledged, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_are_renewed_outlive_every_leader() {
    const LEASES: i64 = 30;
    let ttl = Duration::from_secs(10);
    let mut cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let kv = Arc::new(connect(&cluster, &cluster.endpoints));
    let is_renewing = Arc::new(AtomicBool::new(true));
    let mut renewers = tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        // Renewals start with each grant: on a busy machine, granting all leases takes longer than the TTL.
        kv.lease_grant(id, ttl).await.expect("granted");
        let key = format!("leased/{id:02}");
        kv.put(PutRequest { key: key.into(), lease: id, ..PutRequest::default() }).await.expect("put");
        let (kv, is_renewing) = (kv.clone(), is_renewing.clone());
        renewers.spawn(async move {
            let mut last_renewal = Instant::now();
            while is_renewing.load(Ordering::Relaxed) {
                let sent = Instant::now();
                if kv.lease_keep_alive(id).await.is_ok_and(|ttl| ttl.expect("not lost").as_secs() > 0) {
                    last_renewal = sent;
                }
                tokio::time::sleep(ttl / 5).await;
            }
            (id, last_renewal)
        });
    }
    // While the leases are renewed, all their keys must survive the restarts.
    for number in 0..testkit::rounds(3) {
        let signal = if number % 2 == 0 { Signal::KILL } else { Signal::TERM };
        tokio::task::block_in_place(|| restart_leader(&mut cluster, signal));
    }
    let read_keys = || async { kv.range(RangeRequest::prefix("leased/")).await.map_err(|e| e.to_string()) };
    assert_eq!(eventually_async(RECOVERY, "keys are read", read_keys).await.value.count, LEASES);
    // Stop the renewals. Every lease must then expire, but no earlier than one TTL after its last renewal.
    is_renewing.store(false, Ordering::Relaxed);
    let mut earliest_expiry = Instant::now() + ttl;
    while let Some(renewer) = renewers.join_next().await {
        let (_, last_renewal) = renewer.expect("no renewed lease expires");
        earliest_expiry = earliest_expiry.min(last_renewal + ttl);
    }
    let first_expiry = eventually_async(RECOVERY, "a lease expires", || async {
        if read_keys().await?.value.count < LEASES { Ok(Instant::now()) } else { Err("all live".to_owned()) }
    })
    .await;
    assert!(first_expiry >= earliest_expiry, "{:?} too early", earliest_expiry - first_expiry);
    eventually_async(RECOVERY, "all leases expire", || async {
        let left = read_keys().await?.value.count;
        if left == 0 { Ok(()) } else { Err(format!("{left} live")) }
    })
    .await;
}
