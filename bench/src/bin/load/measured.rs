//! Collects the latencies of a run, and the resource usage of the servers and of the whole machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_tests::figures::{self, Latencies};
use serde_json::{Value, json};

use crate::options::Options;

/// The results of the operations of one or more clients.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// The latency of each successful operation.
    pub latencies: Latencies,
    /// The count of each error message.
    pub errors: BTreeMap<String, u64>,
}

impl Outcomes {
    /// Records an operation that began at `since`.
    pub fn add(&mut self, since: Instant, ended: Result<(), String>) {
        match ended {
            Ok(()) => self.latencies.push(since.elapsed()),
            Err(error) => *self.errors.entry(error).or_default() += 1,
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.latencies.extend(other.latencies);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }
}

/// A sample of the cumulative CPU and disk counters.
pub struct Usage {
    at: Instant,
    servers: Duration,
    /// The user CPU time of the servers and of this process.
    ours: Duration,
    machine: [Duration; 2],
    written: u64,
}

impl Usage {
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

/// Returns the JSON report. `cpu_us` and `written_bytes` are per operation, and `written_bytes` covers all disks of the machine.
/// `foreign_percent` is the CPU share of unrelated processes; above a few percent, the results are unreliable.
pub fn report(options: &Options, done: &Outcomes, before: &Usage, after: &Usage) -> Value {
    let count = done.latencies.count();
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
        "p50_us": us(done.latencies.percentile(50)),
        "p99_us": us(done.latencies.percentile(99)),
        "max_us": us(done.latencies.percentile(100)),
        "cpu_us": each(server_us),
        "written_bytes": each((after.written - before.written) as f64),
        "rss_mib": options.pids.iter().map(|pid| figures::rss_mib(*pid)).sum::<f64>(),
        "foreign_percent": foreign.as_secs_f64() / length.as_secs_f64() / cores as f64 * 100.0,
    })
}
