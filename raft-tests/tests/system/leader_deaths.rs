//! Leaders die while 64 clients write, each through one replica of three: what is sent to a replica that lives is answered,
//! nothing takes place twice, and nothing that was acknowledged is lost. Leases live through it as long as they are
//! renewed. `LEADER_DEATHS=30 cargo test --test system leader_deaths:: -- --nocapture` prints the figures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meta_client::{EtcdKv, EtcdOptions, Kv, KvError};
use meta_types::{KeyRange, PutRequest, RangeRequest};
use parking_lot::Mutex;
use raft_tests::strike::{is_gone, leader, send};
use raft_tests::{RECOVERY, store_client};
use rustix::process::Signal;
use testkit::{Cluster, ClusterOptions, eventually, eventually_async};

/// Clients that write, a third of them through each replica.
const WRITERS: usize = 64;
/// Of the writes that are sent to a replica that lives, so many of a thousand must be acknowledged when a leader is killed.
const ACKNOWLEDGED: usize = 990;

/// Keys read at a time.
const PAGE: i64 = 20_000;

/// What became of a write.
struct Write {
    key: String,
    replica: usize,
    began: Instant,
    ended: Instant,
    answer: Result<(), KvError>,
}

/// Clients that write until they are told to stop.
struct Writers {
    stop: Arc<AtomicBool>,
    done: Arc<Mutex<Vec<Write>>>,
    tasks: tokio::task::JoinSet<()>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Self {
        let mut writers = Self { stop: Arc::default(), done: Arc::default(), tasks: Default::default() };
        for client in 0..WRITERS {
            let replica = client % cluster.endpoints.len();
            let kv = connect(cluster, &cluster.endpoints[replica..=replica]);
            let (stop, done) = (writers.stop.clone(), writers.done.clone());
            writers.tasks.spawn(async move {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    // A key of its own for each: what took place twice has version 2.
                    let key = format!("w/{client:02}/{number:06}");
                    let request =
                        PutRequest { key: key.clone().into(), value: "v".into(), ..PutRequest::default() };
                    let began = Instant::now();
                    let answer = kv.put(request).await.map(drop);
                    done.lock().push(Write { key, replica, began, ended: Instant::now(), answer });
                }
            });
        }
        writers
    }

    /// Waits until each replica has taken writes since now: the cluster is at work again.
    async fn at_work(&self) {
        let from = self.done.lock().len();
        eventually_async(RECOVERY, "writes through every replica", || async {
            let done = self.done.lock();
            let mut by_replica = [0; 3];
            done[from..].iter().filter(|it| it.answer.is_ok()).for_each(|it| by_replica[it.replica] += 1);
            if by_replica.iter().all(|count| *count >= 50) { Ok(()) } else { Err(format!("{by_replica:?}")) }
        })
        .await;
    }

    async fn end(mut self) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(done) = self.tasks.join_next().await {
            done.expect("a writer ends well");
        }
        std::mem::take(&mut *self.done.lock())
    }
}

fn connect(cluster: &Cluster, endpoints: &[String]) -> EtcdKv {
    // Longer than any change of the leader takes: an error is the store's word, not the client's impatience.
    let options = EtcdOptions { call_timeout: Duration::from_secs(20), ..EtcdOptions::default() };
    store_client(cluster, endpoints, options)
}

/// A replica that was away, from the signal until it served again.
struct Away {
    replica: usize,
    from: Instant,
    until: Instant,
}

/// Ends the leader's process and starts it again.
fn end_leader(cluster: &mut Cluster, signal: Signal) -> Away {
    let name = eventually(RECOVERY, "there is a leader", || leader(cluster).ok_or("none".to_owned()));
    let pid = cluster.pids[&name];
    let from = Instant::now();
    send(pid, signal);
    eventually(RECOVERY, "it is gone", || if is_gone(pid) { Ok(()) } else { Err(name.clone()) });
    cluster.restart(&name);
    let number: usize = name.trim_start_matches("replica-").parse().expect("replica-N");
    Away { replica: number - 1, from, until: Instant::now() }
}

/// Nothing lost, nothing twice; answers the writes to replicas that lived, and how many of them were acknowledged.
async fn judge(cluster: &Cluster, writes: &[Write], away: &[Away]) -> (usize, usize) {
    let versions = versions(&connect(cluster, &cluster.endpoints)).await;
    let (mut sent, mut acknowledged) = (0, 0);
    for write in writes {
        let version = versions.get(&write.key).copied().unwrap_or(0);
        assert!(version <= 1, "{} took place {version} times", write.key);
        assert!(version == 1 || write.answer.is_err(), "{} was acknowledged and is lost", write.key);
        let refused = matches!(write.answer, Err(KvError::NotSent(_) | KvError::Rejected { .. }));
        assert!(version == 0 || !refused, "{} was refused and took place: {:?}", write.key, write.answer);
        let was_away =
            |it: &Away| it.replica == write.replica && write.began < it.until && write.ended > it.from;
        if !away.iter().any(was_away) {
            sent += 1;
            match &write.answer {
                Ok(()) => acknowledged += 1,
                Err(error) => println!("{} failed after {:?}: {error}", write.key, write.ended - write.began),
            }
        }
    }
    (sent, acknowledged)
}

/// How often each key was written, read in pages.
async fn versions(kv: &EtcdKv) -> BTreeMap<String, i64> {
    let mut versions = BTreeMap::new();
    let mut from = "w/".to_owned();
    loop {
        let range = KeyRange::between(from.clone(), "w0");
        let page = RangeRequest { range, limit: PAGE, keys_only: true, ..RangeRequest::default() };
        let read = || async { kv.range(page.clone()).await.map_err(|error| error.to_string()) };
        let found = eventually_async(RECOVERY, "all is read", read).await.value;
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).expect("as it was written");
        versions.extend(found.kvs.iter().map(|kv| (text(&kv.key), kv.version)));
        match found.kvs.last() {
            Some(last) if found.more => from = text(&last.key) + "\0",
            _ => return versions,
        }
    }
}

/// How often the leader is ended, unless `LEADER_DEATHS` says otherwise.
fn deaths(default: usize) -> usize {
    std::env::var("LEADER_DEATHS").map_or(default, |text| text.parse().expect("a number"))
}

async fn leaders_end_by(signal: Signal) -> (usize, usize) {
    let mut cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let writers = Writers::start(&cluster);
    let mut away = Vec::new();
    for _ in 0..deaths(testkit::campaign_size(1, 3)) {
        writers.at_work().await;
        away.push(tokio::task::block_in_place(|| end_leader(&mut cluster, signal)));
    }
    writers.at_work().await;
    let writes = writers.end().await;
    let (sent, acknowledged) = judge(&cluster, &writes, &away).await;
    println!("{signal:?} x {}: {acknowledged} of {sent} writes to survivors acknowledged", away.len());
    (sent, acknowledged)
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_killed_leader_costs_survivors_next_to_nothing() {
    let (sent, acknowledged) = leaders_end_by(Signal::KILL).await;
    assert!(acknowledged * 1000 >= sent * ACKNOWLEDGED, "{acknowledged} of {sent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_leader_that_is_told_to_stop_costs_survivors_nothing() {
    let (sent, acknowledged) = leaders_end_by(Signal::TERM).await;
    assert_eq!(acknowledged, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_are_renewed_outlive_every_leader() {
    const LEASES: i64 = 30;
    let ttl = Duration::from_secs(10);
    let mut cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let kv = Arc::new(connect(&cluster, &cluster.endpoints));
    let renewed = Arc::new(AtomicBool::new(true));
    let mut keepers = tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        // Renewals start with each grant: on a busy machine, granting all leases takes longer than the TTL.
        kv.lease_grant(id, ttl).await.expect("granted");
        let key = format!("leased/{id:02}");
        kv.put(PutRequest { key: key.into(), lease: id, ..PutRequest::default() }).await.expect("put");
        let (kv, renewed) = (kv.clone(), renewed.clone());
        keepers.spawn(async move {
            let mut last = Instant::now();
            while renewed.load(Ordering::Relaxed) {
                let sent = Instant::now();
                if kv.lease_keep_alive(id).await.is_ok_and(|left| left.expect("it lives").as_secs() > 0) {
                    last = sent;
                }
                tokio::time::sleep(ttl / 5).await;
            }
            (id, last)
        });
    }
    for number in 0..deaths(3) {
        let signal = if number % 2 == 0 { Signal::KILL } else { Signal::TERM };
        tokio::task::block_in_place(|| end_leader(&mut cluster, signal));
    }
    let count = || async { kv.range(RangeRequest::prefix("leased/")).await.map_err(|e| e.to_string()) };
    assert_eq!(eventually_async(RECOVERY, "keys are read", count).await.value.count, LEASES);
    renewed.store(false, Ordering::Relaxed);
    let mut earliest = Instant::now() + ttl;
    while let Some(kept) = keepers.join_next().await {
        earliest = earliest.min(kept.expect("never lost").1 + ttl);
    }
    // None ends before its time, and without a renewal all of them end.
    let first_gone = eventually_async(RECOVERY, "a lease ends", || async {
        if count().await?.value.count < LEASES { Ok(Instant::now()) } else { Err("all live".to_owned()) }
    })
    .await;
    assert!(first_gone >= earliest, "{:?} too early", earliest - first_gone);
    eventually_async(RECOVERY, "all end", || async {
        let left = count().await?.value.count;
        if left == 0 { Ok(()) } else { Err(format!("{left} live")) }
    })
    .await;
}
