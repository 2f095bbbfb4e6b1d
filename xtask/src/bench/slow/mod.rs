//! Implements `cargo xtask bench --slow`, which measures failover on slow disks and networks. The *gap* is how long a
//! cluster acknowledges no write after it loses its leader. A *point* of the parameter sweep is an fsync duration, a
//! round-trip time and the signal that ends the leader. A *trial* measures one store, Metastore or etcd, at one point.
//! A gap of [`OUTAGE`] or more is an outage. Here a `Peer` is a product under comparison, not a Raft peer.

mod disks;
mod link;
mod trial;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use serde_json::json;

use super::peers::{ETCD, Peer};
use super::report::median;
use trial::{OUTAGE, Outcome};

/// The target: Metastore's median gap is at most this multiple of etcd's.
const MAX_RATIO: f64 = 1.5;

/// The points of the sweep.
#[derive(Debug, Args)]
pub(crate) struct Sweep {
    /// With --slow: the durations of a sync, with commas.
    #[arg(long, requires = "slow", value_delimiter = ',', default_values_t = [0, 30, 100, 300, 1000])]
    sync_ms: Vec<u64>,
    /// With --slow: the round-trip times between replicas, with commas.
    #[arg(long, requires = "slow", value_delimiter = ',', default_values_t = [0, 30, 150])]
    rtt_ms: Vec<u64>,
    /// With --slow: how the leader ends, with commas.
    #[arg(long, requires = "slow", value_delimiter = ',', default_values = ["killed", "stopped"])]
    leader: Vec<Fault>,
    /// With --slow: how many clusters run at a time.
    #[arg(long, requires = "slow", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
}

impl Sweep {
    /// Whether the results can be plotted. The x-axis is the fsync duration, so a plot needs at least two durations.
    pub(crate) fn has_curves(&self) -> bool {
        self.sync_ms.len() > 1
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// By SIGKILL.
    Killed,
    /// By SIGTERM.
    Stopped,
}

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Stopped => "stopped",
        }
    }

    const fn signal(self) -> &'static str {
        match self {
            Self::Killed => "KILL",
            Self::Stopped => "TERM",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Point {
    fault: Fault,
    rtt_ms: u64,
    sync_ms: u64,
}

/// Runs the trials, writes `slow.jsonl`, `slow.md` and the servers' logs to `out`, and prints the table.
pub(crate) fn run(sweep: &Sweep, peers: &[Peer], rounds: usize, out: &Path) -> anyhow::Result<()> {
    let mut points = Vec::new();
    for &fault in &sweep.leader {
        for &rtt_ms in &sweep.rtt_ms {
            points.extend(sweep.sync_ms.iter().map(|&sync_ms| Point { fault, rtt_ms, sync_ms }));
        }
    }
    let stores = || peers.iter().filter(|peer| peer.supports_size(3)); // A trial needs three members.
    let mut trials = Vec::new();
    for round in 1..=rounds {
        trials.extend(points.iter().flat_map(|point| stores().map(move |peer| (round, *point, peer))));
    }
    let logs = out.join("slow-logs");
    fs::create_dir_all(&logs)?;
    let mut rows = File::create(out.join("slow.jsonl"))?;
    let (next, mut outcomes) = (AtomicUsize::new(0), Vec::new());
    thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for _ in 0..sweep.jobs {
            let (sender, trials, next, logs) = (sender.clone(), &trials, &next, &logs);
            scope.spawn(move || {
                while let Some(&(round, point, peer)) = trials.get(next.fetch_add(1, Ordering::SeqCst)) {
                    let Point { fault, rtt_ms, sync_ms } = point;
                    let name = format!("{}-{}-rtt{rtt_ms}-sync{sync_ms}-{round}", peer.name, fault.name());
                    match trial::run(peer, point, &logs.join(format!("{name}.log"))) {
                        Ok(outcome) => drop(sender.send((round, point, peer.name, outcome))),
                        Err(error) => eprintln!("{name} failed: {error:#}"),
                    }
                }
            });
        }
        drop(sender);
        for (round, point, server, outcome) in results {
            let row = json!({
                "round": round, "server": server, "leader": point.fault.name(), "rtt_ms": point.rtt_ms,
                "sync_ms": point.sync_ms, "gap_ms": outcome.gap.as_millis(), "serves": outcome.gap < OUTAGE,
                "terms": outcome.terms, "put_p50_ms": outcome.latency.as_millis(),
            });
            outcomes.push((point, server, outcome));
            eprintln!("{} of {}: {row}", outcomes.len(), trials.len());
            writeln!(rows, "{row}")?;
        }
        anyhow::Ok(())
    })?;
    let table = markdown_table(&points, &outcomes);
    fs::write(out.join("slow.md"), &table)?;
    println!("{table}");
    let failed = trials.len() - outcomes.len();
    ensure!(failed == 0, "{failed} trials failed to measure a gap; their logs are in {}", logs.display());
    Ok(())
}

fn markdown_table(points: &[Point], outcomes: &[(Point, &str, Outcome)]) -> String {
    let line = |point: &Point| {
        let [ours, etcd] = ["metastore", ETCD].map(|server| {
            let trials = outcomes.iter().filter(|(other, name, _)| other == point && *name == server);
            trials.map(|(.., outcome)| outcome).collect::<Vec<_>>()
        });
        let (fault, comparison) = (point.fault.name(), compare(&ours, &etcd));
        let (ours, etcd) = (describe(&ours), describe(&etcd));
        format!("| {fault} | {} | {} | {ours} | {etcd} | {comparison} |\n", point.rtt_ms, point.sync_ms)
    };
    format!(
        "| leader | round trip, ms | sync, ms | metastore: gaps, s | terms | {ETCD}: gaps, s | terms | ratio of medians | |\n\
         |---|---|---|---|---|---|---|---|---|\n{}",
        points.iter().map(line).collect::<String>()
    )
}

/// Returns two table cells: the gap of each trial, and the number of Raft terms that passed in each.
fn describe(trials: &[&Outcome]) -> String {
    let gap = |trial: &&Outcome| {
        if trial.gap < OUTAGE { format!("{:.2}", trial.gap.as_secs_f64()) } else { "no write".to_owned() }
    };
    let gaps: Vec<_> = trials.iter().map(gap).collect();
    let terms: Vec<_> = trials.iter().map(|trial| trial.terms.to_string()).collect();
    format!("{} | {}", gaps.join(", "), terms.join(", "))
}

/// Returns two table cells: the ratio and the verdict. One outage of Metastore fails the point, as a median could hide it.
fn compare(ours: &[&Outcome], etcd: &[&Outcome]) -> String {
    let gap = |trials: &[&Outcome]| median(trials.iter().map(|trial| trial.gap.as_secs_f64()).collect());
    let (Some(our_gap), Some(etcd_gap)) = (gap(ours), gap(etcd)) else { return " | ".to_owned() };
    let (we_serve, etcd_serves) =
        (ours.iter().all(|trial| trial.gap < OUTAGE), etcd_gap < OUTAGE.as_secs_f64());
    let ratio = our_gap / etcd_gap;
    match (we_serve, etcd_serves) {
        (true, true) if ratio <= MAX_RATIO => format!("{ratio:.2} | met"),
        (true, true) => format!("{ratio:.2} | **above {MAX_RATIO}**"),
        (true, false) => " | met: etcd does not serve".to_owned(),
        (false, true) => " | **only etcd serves**".to_owned(),
        (false, false) => " | **neither serves**".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_verdict_compares_medians_but_one_outage_of_metastore_fails_it() {
        // Each argument has the gaps of three trials, in seconds. A gap of 30 s is an outage.
        let verdict = |ours: [u64; 3], etcd: [u64; 3]| {
            let trial = |gap| Outcome { gap: Duration::from_secs(gap), terms: 1, latency: Duration::ZERO };
            compare(&ours.map(trial).each_ref(), &etcd.map(trial).each_ref())
        };
        assert_eq!(verdict([1, 3, 9], [2, 2, 30]), "1.50 | met");
        assert_eq!(verdict([1, 4, 4], [2, 2, 2]), "2.00 | **above 1.5**");
        assert_eq!(verdict([1, 1, 30], [2, 2, 2]), " | **only etcd serves**");
        assert_eq!(verdict([9, 9, 9], [2, 30, 30]), " | met: etcd does not serve");
    }
}
