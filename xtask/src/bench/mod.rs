//! Implements `cargo xtask bench`. It runs the load generator (`bench/src/bin/load`) against Metastore, etcd and `floor`, a
//! minimal gRPC server that gives the lower bound of each cost. It then compares the ratios of their results with targets.
//!
//! A `Peer` is one of these products, not a Raft peer. A case is one workload at one cluster size. A round measures a case once on
//! each product. A round counts only if it is "quiet": unrelated ("foreign") processes used little CPU.

mod flink;
mod foreign_cpu;
mod frozen_leader;
mod gateway;
mod growth;
mod overload;
mod peers;
mod report;
mod rounds;
mod runs;
mod scenarios;
mod seccomp;
mod slow;
mod workloads;

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::Value;

use crate::{
    servers::{Servers, issue_certificates},
    shipped, tools,
};
use peers::Peer;
use rounds::Round;
use workloads::Workload;

/// The directory of the servers and of the benchmark programs.
static BIN_DIR: OnceLock<PathBuf> = OnceLock::new();
/// A measurement is discarded if unrelated processes used this percentage of the machine's CPUs, or more.
const MAX_FOREIGN_PERCENT: f64 = 5.0;
/// Consecutive attempts at a measurement. A longer disturbance usually lasts minutes, so the round is then repeated later.
const MAX_ATTEMPTS: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The flags of `cargo xtask bench`.
#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// Run this Flink benchmark instead of those of the store.
    subject: Option<flink::Subject>,
    /// The number of rounds. The median of their ratios is compared with the target. With --overload, 1 by default,
    /// and with --pairs 3.
    #[arg(long, default_value_t = 5, default_value_ifs([("overload", "true", "1"), ("pairs", "true", "3")]))]
    rounds: usize,
    /// Seconds of each measurement. With --overload, 12 by default.
    #[arg(long, default_value_t = 5, default_value_if("overload", "true", "12"))]
    seconds: u32,
    /// Comma-separated cluster sizes.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    members: Vec<usize>,
    /// Also plot the results over the number of clients, which takes three times as long.
    #[arg(long)]
    curves: bool,
    /// Run the stress scenarios instead: a million keys, thousands of watchers, a restart after SIGKILL. Takes several minutes per
    /// server and round.
    #[arg(long, conflicts_with = "growth")]
    scenes: bool,
    /// Measure scaling instead: the cost of an operation as keys, leases, watchers and replicas grow.
    #[arg(long)]
    growth: bool,
    /// Measure the job service instead: submissions per second, and the cost of many runs and nodes.
    #[arg(long, conflicts_with_all = ["scenes", "growth"])]
    runs: bool,
    /// Measure each interface beside a peer instead: status queries, metactl, jobs, JARs, packages, lists and watches. Needs
    /// root, Java, and nomad on PATH.
    #[arg(long, conflicts_with_all = ["scenes", "growth", "runs", "slow", "overload"])]
    pairs: bool,
    /// Measure failover instead: the gap in writes after the loss of the leader, with slow disks and slow links.
    #[arg(long, conflicts_with_all = ["scenes", "growth", "runs", "baseline"])]
    slow: bool,
    #[command(flatten)]
    sweep: slow::Sweep,
    /// Measure overload instead: the goodput of puts above the capacity, where the disks or the CPU limit it. The CPU's limit
    /// needs root.
    #[arg(long, conflicts_with_all = ["scenes", "growth", "runs", "slow"])]
    overload: bool,
    #[command(flatten)]
    floods: overload::Sweep,
    /// Only the workloads with these comma-separated prefixes. With --runs, only these parts, such as aged. With --pairs,
    /// only these rows: status, get, jvm, run, jar, files, queue, watches or writes.
    #[arg(long, value_delimiter = ',')]
    work: Vec<String>,
    /// Only these servers, with commas: metastore, etcd-3.7.3, baseline, or the minimal server's modes bare and group-commit.
    #[arg(long, value_delimiter = ',')]
    server: Vec<String>,
    /// Also measure the metastored in this directory, such as an earlier release in the same profile. With --runs or
    /// --pairs, it replaces the build of the latest release, and needs metactl too.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["scenes", "growth"])]
    baseline: Option<PathBuf>,
    /// The directory for the results.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
}

/// Runs the benchmarks, writes `results.jsonl`, `table.md` and with `--curves` `graph.svg`, and prints the table.
pub(crate) fn run(bench: &Bench) -> anyhow::Result<()> {
    if let Some(subject) = bench.subject {
        return flink::run(subject, bench.rounds);
    }
    if bench.runs {
        return runs::run(bench.rounds, &bench.work, bench.baseline.as_deref());
    }
    if bench.pairs {
        return runs::run_pairs(bench.rounds, &bench.work, bench.baseline.as_deref());
    }
    let mut workloads = workloads::all(bench.curves);
    let names = workloads.iter().map(Workload::name).collect::<Vec<_>>().join(", ");
    workloads.retain(|workload| {
        bench.work.is_empty() || bench.work.iter().any(|prefix| workload.name().starts_with(prefix.as_str()))
    });
    if workloads.is_empty() {
        bail!("no workload starts with {}; there are {names}", bench.work.join(" or "));
    }
    let bin_dir = shipped::prebuilt_or_release()?;
    // The directory is another one only if `METASTORE_BIN` names it. It must then already have the benchmark programs.
    if bin_dir == tools::target().join("release") {
        shipped::build_benchmarks(&["load", "floor", "graph"])?;
    }
    let peers = peers::all(&bench.server, BIN_DIR.get_or_init(|| bin_dir), bench.baseline.as_deref())?;
    let out = tools::root().join(&bench.out);
    fs::create_dir_all(&out)?;
    if bench.scenes {
        println!("{}", scenarios::run(&peers, bench.rounds, &out)?);
        return Ok(());
    }
    if bench.slow {
        slow::run(&bench.sweep, &peers, bench.rounds, &out)?;
        return if bench.sweep.has_curves() { graph(&out, "slow.jsonl", "slow.svg") } else { Ok(()) };
    }
    if bench.overload {
        return run_overload(bench, &peers, &out);
    }
    if bench.growth {
        return run_growth(bench, &peers, &out);
    }
    let mut results = Results { rows: Vec::new(), file: File::create(out.join("results.jsonl"))? };
    let certificates = out.join("certificates");
    if workloads.iter().any(|workload| workload.tls) {
        issue_certificates(&certificates)?;
    }
    let cases_of = |members: usize| workloads.iter().map(move |workload| (members, workload));
    let mut cases: Vec<_> = bench.members.iter().copied().flat_map(cases_of).collect();
    // Failover needs a quorum without the leader.
    cases.retain(|(members, workload)| workload.kind != frozen_leader::KIND || *members >= 3);
    rounds::repeat(&cases, bench.rounds, |&(members, workload), round| {
        eprintln!("round {round} of {}: {} with {members}", bench.rounds, workload.name());
        let (clients, seconds) = (workload.clients.to_string(), bench.seconds.to_string());
        let flags = ["--clients", &clients, "--seconds", &seconds];
        let mut rows = Vec::new();
        // The servers run back to back, because a shared machine may be half as fast a minute later.
        for peer in peers.iter().filter(|peer| peer.supports_size(members) && peer.runs_workload(workload)) {
            let servers =
                peer.start_with(members, &out.join("data"), workload.tls.then_some(certificates.as_path()))?;
            let row = if workload.kind == frozen_leader::KIND {
                Some(frozen_leader::measure(&servers)?)
            } else {
                quiet_load(&servers, workload.kind, &flags)?
            };
            let Some(row) = row else { return Ok(Round::Disturbed) };
            rows.push((peer, row));
        }
        for (peer, row) in rows {
            results.add(round, peer, members, workload, row)?;
        }
        Ok(Round::Quiet)
    })?;
    fs::remove_dir_all(out.join("data"))?;
    let missing =
        cases.iter().filter_map(|(members, workload)| report::missing(&results.rows, workload, *members));
    let table =
        report::table(&results.rows) + &missing.collect::<String>() + &report::baseline_table(&results.rows);
    fs::write(out.join("table.md"), &table)?;
    println!("{table}");
    if bench.curves {
        graph(&out, "results.jsonl", "graph.svg")?;
    }
    println!("results: {}", out.display());
    Ok(())
}

fn run_overload(bench: &Bench, peers: &[Peer], out: &Path) -> anyhow::Result<()> {
    let late_points = overload::run(&bench.floods, peers, bench.rounds, bench.seconds, out)?;
    if bench.floods.has_curves() {
        graph(out, "overload.jsonl", "overload.svg")?;
    }
    if late_points > 0 {
        bail!(
            "the load generator fell behind its schedule at {late_points} points; repeat them on an idle machine"
        );
    }
    Ok(())
}

fn run_growth(bench: &Bench, peers: &[Peer], out: &Path) -> anyhow::Result<()> {
    let dir = out.join("data");
    let settings = growth::Settings { rounds: bench.rounds, seconds: bench.seconds, dir: &dir };
    let (rows, table) = growth::run(peers, &settings)?;
    fs::remove_dir_all(&dir)?;
    fs::write(out.join("growth.md"), &table)?;
    fs::write(out.join("growth.jsonl"), rows.iter().map(|row| format!("{row}\n")).collect::<String>())?;
    println!("{table}");
    graph(out, "growth.jsonl", "growth.svg")
}

fn graph(out: &Path, input: &str, output: &str) -> anyhow::Result<()> {
    tools::run(built_program("graph")?.args([input, output].map(|name| out.join(name))))
}

struct Results {
    rows: Vec<Value>,
    file: File,
}

impl Results {
    fn add(
        &mut self,
        round: usize,
        peer: &Peer,
        members: usize,
        workload: &Workload,
        mut row: Value,
    ) -> anyhow::Result<()> {
        row["round"] = round.into();
        row["server"] = peer.name.into();
        row["members"] = members.into();
        row["work"] = workload.name().into();
        // Graphs group by kind, and must not mix TLS with plain text.
        row["kind"] = format!("{}{}", if workload.tls { "tls-" } else { "" }, workload.kind).into();
        writeln!(self.file, "{row}")?;
        self.rows.push(row);
        Ok(())
    }
}

fn built_program(name: &str) -> anyhow::Result<Command> {
    let folder = BIN_DIR.get().context("nothing was built yet")?;
    Ok(tools::program(&folder.join(name).display().to_string(), &[]))
}

/// Runs the load generator and returns its report. Fails if any operation failed.
fn load(servers: &Servers, workload: &str, flags: &[&str]) -> anyhow::Result<Value> {
    let row = load_that_may_fail(servers, workload, flags)?;
    if has_failures(&row) {
        bail!("{workload}: {}", row["errors"]);
    }
    Ok(row)
}

fn load_that_may_fail(servers: &Servers, workload: &str, flags: &[&str]) -> anyhow::Result<Value> {
    let mut load = built_program("load")?;
    load.args([workload, "--endpoints", &servers.addresses.join(","), "--pids", &servers.pids().join(",")])
        .args(flags);
    if let Some(certificates) = &servers.tls {
        load.arg("--tls").arg(certificates);
    }
    serde_json::from_str(&tools::output(&mut load)?).context("parsing the report of load")
}

fn has_failures(row: &Value) -> bool {
    row["errors"].as_object().is_some_and(|errors| !errors.is_empty())
}

/// Like [`load`], but retries if other processes disturbed the measurement. Returns `None` if they disturbed every attempt.
fn quiet_load(servers: &Servers, workload: &str, flags: &[&str]) -> anyhow::Result<Option<Value>> {
    for _ in 0..MAX_ATTEMPTS {
        let row = load(servers, workload, flags)?;
        let percent = row["foreign_percent"].as_f64().context("the report of load has no foreign_percent")?;
        if percent < MAX_FOREIGN_PERCENT {
            return Ok(Some(row));
        }
        eprintln!("{workload}: other processes used {percent:.0} % of the CPUs");
        std::thread::sleep(RETRY_PAUSE);
    }
    eprintln!("{workload}: this round does not count");
    Ok(None)
}
