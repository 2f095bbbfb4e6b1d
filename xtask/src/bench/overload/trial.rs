//! Floods one new cluster of three whose disks or CPUs are limited.

use std::path::Path;
use std::{fs, thread};

use anyhow::Context as _;
use serde_json::Value;

use super::{Limit, cpu::CpuLimit, disks::LimitedDisks};
use crate::bench::{gateway::highest_term, load_that_may_fail, peers::Peer};
use crate::servers::Servers;

pub(crate) const MEMBERS: usize = 3;
/// A multiple of [`MEMBERS`], so that all members get the same load.
const CONNECTIONS: &str = "24";

/// Runs `load flood` with these flags, and returns its report. Copies the servers' output to `log`.
pub(crate) fn run(store: &Peer, limit: Limit, flags: &[&str], log: &Path) -> anyhow::Result<Value> {
    // The data is in memory, so that the machine's own disk adds no limit.
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let row = Cluster::start(store, limit, dir.path()).and_then(|cluster| cluster.flood(limit, flags));
    let copied = fs::copy(dir.path().join("log"), log);
    let row = row.with_context(|| format!("flooding {}, whose log is {}", store.name, log.display()))?;
    copied.context("copying the servers' log")?;
    Ok(row)
}

/// The servers come first, so that they are killed before their limits are dropped.
struct Cluster {
    servers: Servers,
    _disks: Option<LimitedDisks>,
    _cpus: Vec<CpuLimit>,
}

impl Cluster {
    /// Starts the members at full speed, and then limits them.
    fn start(store: &Peer, limit: Limit, dir: &Path) -> anyhow::Result<Self> {
        match limit {
            Limit::Disk => {
                let start = || {
                    let disks = LimitedDisks::install(dir)?;
                    let servers = store.start(MEMBERS, dir)?;
                    disks.limit();
                    Ok(Self { servers, _disks: Some(disks), _cpus: Vec::new() })
                };
                // The filter is permanent, and the load generator must not inherit it, so use a new thread.
                let started = thread::scope(|scope| scope.spawn(start).join());
                started.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }
            Limit::Cpu => {
                let cpus: Vec<_> = (0..MEMBERS).map(CpuLimit::create).collect::<Result<_, _>>()?;
                let servers = store.start(MEMBERS, dir)?;
                for (cpu, pid) in cpus.iter().zip(servers.pids()) {
                    cpu.apply_to(&pid)?;
                }
                Ok(Self { servers, _disks: None, _cpus: cpus })
            }
        }
    }

    fn flood(&self, limit: Limit, flags: &[&str]) -> anyhow::Result<Value> {
        let first_term = highest_term(&self.servers.addresses)?;
        let common = ["--connections", CONNECTIONS, "--value-bytes", limit.value_bytes()];
        let mut row = load_that_may_fail(&self.servers, "flood", &[&common, flags].concat())?;
        // A store that has collapsed may not even report its term.
        let last_term = highest_term(&self.servers.addresses).ok();
        row["elections"] = last_term.map(|term| term.saturating_sub(first_term)).into();
        let peaks: Vec<_> = self.servers.pids().iter().map(|pid| peak_mib(pid)).collect::<Result<_, _>>()?;
        row["peak_mib"] = peaks.into_iter().max().into();
        Ok(row)
    }
}

/// Returns the highest resident set size that a process has had.
fn peak_mib(pid: &str) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(peak.with_context(|| format!("the member with the pid {pid} has exited"))?.parse::<u64>()? / 1024)
}
