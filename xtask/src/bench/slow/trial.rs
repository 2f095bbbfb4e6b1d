//! Measures how long a new cluster of three acknowledges no write (the gap) after its leader gets SIGKILL or SIGTERM.
//! The store is Metastore or etcd. A `Point` has the parameters: the signal, the round-trip time and the sync delay.
//!
//! The cluster starts with fast disks, which are then slowed. Puts are sent at a fixed rate and do not wait for each other,
//! so the gap does not depend on a client's timeout. After a warm-up, the leader gets its signal, and the puts go to the
//! other members. The gap is the longest interval between two acknowledgements that ends after the signal.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Point;
use super::{disks::SlowDisks, link::SlowLink};
use crate::bench::gateway::{CALL_TIMEOUT, call, highest_term, status};
use crate::bench::peers::Peer;
use crate::{servers::Servers, tools};

/// A store that acknowledges no write for this long has an outage, which ends the trial.
pub(crate) const OUTAGE: Duration = Duration::from_secs(30);
const MEMBERS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Clusters start one at a time, so that two never choose the same free port.
static STARTING: Mutex<()> = Mutex::new(());

pub(crate) struct Outcome {
    /// Equals [`OUTAGE`] if the store had an outage.
    pub gap: Duration,
    /// The terms that passed since the disks were slowed.
    pub terms: u64,
    /// The median latency of the acknowledged puts.
    pub latency: Duration,
}

/// Runs one trial, and copies the servers' output to `log`.
pub(crate) fn run(store: &Peer, point: Point, log: &Path) -> anyhow::Result<Outcome> {
    // The data is in memory, so that the machine's own disk adds no delay.
    let dir = tempfile::tempdir_in("/dev/shm")?;
    // `SlowDisks` installs a permanent filter on the calling thread, so use a new thread.
    let outcome = thread::scope(|scope| scope.spawn(|| measure(store, point, dir.path())).join());
    let copied = std::fs::copy(dir.path().join("log"), log);
    let outcome = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    copied.context("copying the servers' log")?;
    Ok(outcome)
}

fn measure(store: &Peer, point: Point, dir: &Path) -> anyhow::Result<Outcome> {
    let (sync, round_trip) = (Duration::from_millis(point.sync_ms), Duration::from_millis(point.rtt_ms));
    let disks = SlowDisks::install()?;
    let mut links = Vec::new();
    let mut servers = {
        let _starting = STARTING.lock();
        store.start_behind(MEMBERS, dir, None, |address| {
            if round_trip.is_zero() {
                return Ok(address.to_owned());
            }
            let link = SlowLink::open(address, round_trip)?;
            let advertised = link.address.clone();
            links.push(link);
            Ok(advertised)
        })?
    };
    let first_term = highest_term(&servers.addresses)?;
    disks.slow_down(sync);
    let writer = Writer::new(&servers.addresses, sync + round_trip);
    let gap = thread::scope(|scope| {
        scope.spawn(|| writer.run(scope));
        let gap = fail_over(&mut servers, &mut links, &writer, point);
        writer.is_done.store(true, Ordering::SeqCst);
        gap
    })?;
    let mut latencies: Vec<_> = writer.puts().iter().map(|put| put.acknowledged - put.sent).collect();
    latencies.sort();
    Ok(Outcome {
        gap: gap.unwrap_or(OUTAGE),
        terms: highest_term(&writer.live_addresses())?.saturating_sub(first_term),
        latency: latencies.get(latencies.len() / 2).copied().unwrap_or_default(),
    })
}

/// Signals the leader and returns the gap, or `None` if the store stops serving before or after that.
fn fail_over(
    servers: &mut Servers,
    links: &mut Vec<SlowLink>,
    writer: &Writer,
    point: Point,
) -> anyhow::Result<Option<Duration>> {
    // The wait before and after the failover. It is long enough to reveal an election that the delays alone cause.
    let settle = Duration::from_secs(2) + writer.delay * 2;
    // A random fraction of the delay, so that the signal does not always arrive in the same phase of a commit.
    let jitter = writer.delay * (RandomState::new().hash_one(()) % 100) as u32 / 100;
    if !writer.await_put(Instant::now() + settle + jitter) {
        return Ok(None);
    }
    let leader = loop {
        let reports_leading = |status: Value| status["leader"] == status["header"]["member_id"];
        let is_leader = |address: &String| status(address).is_some_and(reports_leading);
        if let Some(leader) = servers.addresses.iter().position(is_leader) {
            break leader;
        }
        if !writer.await_put(Instant::now()) {
            return Ok(None);
        }
    };
    writer.signalled_member.store(leader, Ordering::SeqCst);
    let signalled_at = Instant::now();
    let pid = &servers.pids()[leader];
    tools::output(&mut tools::program("sh", &["-c", "kill -s $0 $1", point.fault.signal(), pid]))?;
    while !servers.has_exited(leader)? {
        ensure!(signalled_at.elapsed() < 2 * OUTAGE, "the leader has not exited after its signal");
        sleep(POLL_INTERVAL);
    }
    if !links.is_empty() {
        drop(links.remove(leader));
    }
    // Wait until writes resume, and then keep writing for `settle`, so that a second election counts too.
    if !(writer.await_put(Instant::now()) && writer.await_put(Instant::now() + settle)) {
        return Ok(None);
    }
    let puts = writer.puts();
    let pairs = puts.windows(2).filter(|pair| pair[1].acknowledged > signalled_at);
    Ok(pairs.map(|pair| pair[1].acknowledged - pair[0].acknowledged).max())
}

struct Put {
    sent: Instant,
    acknowledged: Instant,
}

/// Sends puts round-robin to the members.
struct Writer {
    addresses: Vec<String>,
    delay: Duration, // One sync plus one round trip.
    started: Instant,
    /// The index of the member that was signalled; out of range until then.
    signalled_member: AtomicUsize,
    is_done: AtomicBool,
    /// In the order of their acknowledgements.
    puts: Mutex<Vec<Put>>,
}

impl Writer {
    fn new(addresses: &[String], delay: Duration) -> Self {
        Self {
            addresses: addresses.to_vec(),
            delay,
            started: Instant::now(),
            signalled_member: AtomicUsize::new(usize::MAX),
            is_done: AtomicBool::new(false),
            puts: Mutex::default(),
        }
    }

    fn run<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        // The interval is the gap's resolution. Longer delays cause longer gaps, so fewer puts suffice, which saves CPU.
        let interval = Duration::from_millis(25) + self.delay / 8;
        for number in (0..).take_while(|_| !self.is_done.load(Ordering::SeqCst)) {
            let addresses = self.live_addresses();
            scope.spawn(move || {
                let (address, sent) = (&addresses[number % addresses.len()], Instant::now());
                if call(address, "kv/put", r#"{"key": "aw=="}"#, CALL_TIMEOUT).is_ok() {
                    self.puts().push(Put { sent, acknowledged: Instant::now() });
                }
            });
            sleep(interval);
        }
    }

    fn live_addresses(&self) -> Vec<String> {
        let signalled_member = self.addresses.get(self.signalled_member.load(Ordering::SeqCst));
        self.addresses.iter().filter(|address| Some(*address) != signalled_member).cloned().collect()
    }

    fn puts(&self) -> MutexGuard<'_, Vec<Put>> {
        self.puts.lock().expect("no thread panics while it holds the lock")
    }

    /// Waits until a put that was sent after `since` is acknowledged. Returns false after an outage.
    fn await_put(&self, since: Instant) -> bool {
        loop {
            sleep(POLL_INTERVAL);
            let puts = self.puts();
            if puts.last().map_or(self.started, |put| put.acknowledged).elapsed() > OUTAGE {
                return false;
            }
            if puts.iter().any(|put| put.sent > since) {
                return true;
            }
        }
    }
}
