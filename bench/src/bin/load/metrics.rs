//! Collects the latencies of a load test, and the resource usage of the servers and of the whole machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_tests::measurements::{self, Latencies};
use serde_json::{Value, json};

use crate::options::Options;

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub latencies: Latencies, // Of successful operations only.
    pub errors: BTreeMap<String, u64>,
}

impl Outcomes {
    pub(crate) fn add(&mut self, began_at: Instant, result: Result<(), String>) {
        match result {
            Ok(()) => self.latencies.push(began_at.elapsed()),
            Err(error) => *self.errors.entry(error).or_default() += 1,
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.latencies.extend(other.latencies);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }
}

/// A sample of the cumulative CPU and disk counters.
pub(crate) struct Usage {
    sampled_at: Instant,
    server_cpu: Duration,
    /// The user CPU time of the servers and of this process.
    own_cpu: Duration,
    machine_user_cpu: Duration,
    machine_steal: Duration,
    written_bytes: u64,
}

impl Usage {
    pub(crate) fn sample(pids: &[u32]) -> Self {
        let [machine_user_cpu, machine_steal] = measurements::machine_cpu();
        Self {
            sampled_at: Instant::now(),
            server_cpu: pids.iter().map(|pid| measurements::cpu(*pid)).sum(),
            own_cpu: pids.iter().chain([&std::process::id()]).map(|pid| measurements::user_cpu(*pid)).sum(),
            machine_user_cpu,
            machine_steal,
            written_bytes: measurements::disk_bytes_written(),
        }
    }
}

/// Returns the JSON report. `cpu_us` and `written_bytes` are per operation, and `written_bytes` covers all disks of the machine.
/// `foreign_percent` is the CPU share of unrelated processes and of steal time. Above a few percent, the results are unreliable.
pub(crate) fn report(options: &Options, outcomes: &Outcomes, before: &Usage, after: &Usage) -> Value {
    let count = outcomes.latencies.count();
    let elapsed = after.sampled_at - before.sampled_at;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let own_cpu = after.own_cpu.saturating_sub(before.own_cpu);
    let foreign = (after.machine_user_cpu - before.machine_user_cpu).saturating_sub(own_cpu)
        + after.machine_steal.saturating_sub(before.machine_steal);
    let per_operation = |sum: f64| sum / (count.max(1) as f64);
    let us = |elapsed: Duration| elapsed.as_secs_f64() * 1e6;
    let server_us = us(after.server_cpu.saturating_sub(before.server_cpu));
    json!({
        "clients": options.clients,
        "operations": count,
        "seconds": elapsed.as_secs_f64(),
        "errors": outcomes.errors,
        "a_second": count as f64 / elapsed.as_secs_f64(),
        "p50_us": us(outcomes.latencies.percentile(50)),
        "p99_us": us(outcomes.latencies.percentile(99)),
        "max_us": us(outcomes.latencies.percentile(100)),
        "cpu_us": per_operation(server_us),
        "cpu_seconds": server_us / 1e6,
        "written_bytes": per_operation((after.written_bytes - before.written_bytes) as f64),
        "rss_mib": options.pids.iter().map(|pid| measurements::rss_mib(*pid)).sum::<f64>(),
        "foreign_percent": foreign.as_secs_f64() / elapsed.as_secs_f64() / cores as f64 * 100.0,
    })
}
