//! Measures what an operation costs in wall time and in CPU time.
//!
//! The CPU time of the servers includes their descendants, such as jobs, and the work that they do after their responses. It
//! excludes what they would have used while idle. The client is this process and the programs that it runs.

use std::time::{Duration, Instant};

use anyhow::Result;
use raft_tests::measurements::{cpu_with_descendants, own_cpu_with_exited_children};

use crate::report_median;

/// The time over which the servers' load is sampled. A load is a number of busy cores.
const WINDOW: Duration = Duration::from_millis(100);
/// Servers are idle after this many consecutive windows below [`MAX_IDLE_LOAD`].
const IDLE_WINDOWS: usize = 3;
const MAX_IDLE_LOAD: f64 = 0.1;
/// Servers are still working on an operation while their load exceeds the idle load by this much.
const MIN_TRAILING_LOAD: f64 = 0.03;
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The seconds that one operation takes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    wall: f64,
    servers: f64,
    client: f64,
}

impl Cost {
    /// The cost of an operation whose CPU time is not of interest.
    pub(super) fn of_wall_time(wall: Duration) -> Self {
        Self { wall: wall.as_secs_f64(), servers: 0.0, client: 0.0 }
    }

    /// Runs `work`, which does `operations` operations. `servers` has process ids, and is empty for a local program.
    pub(super) async fn of<T>(
        servers: &[u32],
        operations: usize,
        work: impl Future<Output = Result<T>>,
    ) -> Result<Self> {
        let idle_load = wait_until_idle(servers).await;
        let servers_before = cpu_seconds(servers);
        let (client_before, started) = (own_cpu_with_exited_children(), Instant::now());
        work.await?;
        let (wall, client) = (started.elapsed(), own_cpu_with_exited_children() - client_before);
        while load(servers).await > idle_load + MIN_TRAILING_LOAD && started.elapsed() < wall + MAX_WAIT {}
        let servers = cpu_seconds(servers) - servers_before - idle_load * started.elapsed().as_secs_f64();
        let [wall, servers, client] =
            [wall.as_secs_f64(), servers.max(0.0), client.as_secs_f64()].map(|sum| sum / operations as f64);
        Ok(Self { wall, servers, client })
    }
}

/// Waits until the servers have finished their earlier work, and returns their load.
pub(super) async fn wait_until_idle(servers: &[u32]) -> f64 {
    let (started, mut loads) = (Instant::now(), [f64::INFINITY; IDLE_WINDOWS]);
    while loads.iter().any(|load| *load > MAX_IDLE_LOAD) {
        if started.elapsed() > MAX_WAIT {
            eprintln!("the servers did not become idle within {MAX_WAIT:?}: their loads are {loads:.2?}");
            break;
        }
        loads.rotate_right(1);
        loads[0] = load(servers).await;
    }
    loads.sort_by(f64::total_cmp);
    loads[IDLE_WINDOWS / 2]
}

async fn load(servers: &[u32]) -> f64 {
    if servers.is_empty() {
        return 0.0;
    }
    let (before, started) = (cpu_seconds(servers), Instant::now());
    tokio::time::sleep(WINDOW).await;
    (cpu_seconds(servers) - before) / started.elapsed().as_secs_f64()
}

fn cpu_seconds(servers: &[u32]) -> f64 {
    servers.iter().map(|pid| cpu_with_descendants(*pid).as_secs_f64()).sum()
}

/// What a row shows of a [`Cost`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Metric {
    CpuMillis,
    CpuMicros,
    ServerCpuMicros,
    WallMillis,
    PerSecond,
}

impl Metric {
    fn of(self, cost: Cost) -> f64 {
        match self {
            Self::CpuMillis => (cost.servers + cost.client) * 1e3,
            Self::CpuMicros => (cost.servers + cost.client) * 1e6,
            Self::ServerCpuMicros => cost.servers * 1e6,
            Self::WallMillis => cost.wall * 1e3,
            Self::PerSecond => cost.wall.recip(),
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::CpuMillis => "CPU, ms",
            Self::CpuMicros => "CPU, µs",
            Self::ServerCpuMicros => "the servers' CPU, µs",
            Self::WallMillis => "wall time, ms",
            Self::PerSecond => "per second",
        }
    }
}

/// The costs of Metastore and of its peer in each round.
#[derive(Debug, Default)]
pub(super) struct Pairs(Vec<(Cost, Cost)>);

impl Pairs {
    pub(super) fn push(&mut self, ours: Cost, peer: Cost) {
        self.0.push((ours, peer));
    }

    /// Prints a row of the table. `max_ratio` is its target, if it has one.
    pub(super) fn report(&self, figure: &str, metric: Metric, max_ratio: Option<f64>) {
        let rounds = self.0.iter().map(|(ours, peer)| (metric.of(*peer), metric.of(*ours))).collect();
        let target = max_ratio.map(|ratio| format!("at most {ratio}")).unwrap_or_default();
        report_median(&format!("{figure}; {}", metric.unit()), rounds, &target);
    }
}
