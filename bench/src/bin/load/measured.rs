//! What a run came to, and what the servers and the rest of the machine took meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_tests::figures::{self, Lengths};
use serde_json::{Value, json};

use crate::options::Options;

/// What one client did.
#[derive(Debug, Default)]
pub struct Done {
    /// How long each operation took.
    pub lengths: Lengths,
    /// What failed, and how often.
    pub errors: BTreeMap<String, u64>,
}

impl Done {
    /// One more, that began at `since`.
    pub fn add(&mut self, since: Instant, ended: Result<(), String>) {
        match ended {
            Ok(()) => self.lengths.push(since.elapsed()),
            Err(error) => *self.errors.entry(error).or_default() += 1,
        }
    }

    /// Those of another client too.
    pub fn merge(&mut self, other: Self) {
        self.lengths.extend(other.lengths);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }
}

/// A look at the clocks of the processor.
pub struct Look {
    at: Instant,
    servers: Duration,
    /// In the programs of the servers and in this one.
    ours: Duration,
    machine: [Duration; 2],
    written: u64,
}

impl Look {
    /// Now.
    pub fn now(servers: &[u32]) -> Self {
        Self {
            at: Instant::now(),
            servers: servers.iter().map(|pid| figures::cpu(*pid)).sum(),
            ours: servers.iter().chain([&std::process::id()]).map(|pid| figures::user_cpu(*pid)).sum(),
            machine: figures::machine(),
            written: figures::written(),
        }
    }
}

/// The object that is printed. Times are in microseconds; `written_bytes` is of all disks of the machine;
/// `foreign_percent` is the part of the machine's processors that neither the servers nor this program had: above some
/// percent the figures are worth nothing.
pub fn told(options: &Options, done: &Done, before: &Look, after: &Look) -> Value {
    let count = done.lengths.count();
    let length = after.at - before.at;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let ours = after.ours.saturating_sub(before.ours);
    let foreign = (after.machine[0] - before.machine[0]).saturating_sub(ours)
        + after.machine[1].saturating_sub(before.machine[1]);
    let each = |sum: f64| sum / (count.max(1) as f64);
    let us = |length: Duration| length.as_secs_f64() * 1e6;
    let server_us = us(after.servers.saturating_sub(before.servers));
    json!({
        "clients": options.clients,
        "operations": count,
        "seconds": length.as_secs_f64(),
        "errors": done.errors,
        "a_second": count as f64 / length.as_secs_f64(),
        "p50_us": us(done.lengths.percentile(50)),
        "p99_us": us(done.lengths.percentile(99)),
        "max_us": us(done.lengths.percentile(100)),
        "cpu_us": each(server_us),
        "written_bytes": each((after.written - before.written) as f64),
        "rss_mib": options.pids.iter().map(|pid| figures::rss_mib(*pid)).sum::<f64>(),
        "foreign_percent": foreign.as_secs_f64() / length.as_secs_f64() / cores as f64 * 100.0,
    })
}
