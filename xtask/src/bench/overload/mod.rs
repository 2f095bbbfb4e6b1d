//! Implements `cargo xtask bench --overload`, which measures the goodput of three members above their capacity.
//!
//! A *limit* is the resource that makes the capacity small. For each store and limit, a closed loop measures the capacity.
//! Each *point* then floods a new cluster at a multiple of it, in an open loop (`bench/src/bin/load/flood`).

mod cpu;
mod disks;
mod table;
mod trial;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::peers::Peer;

/// A closed loop is steady at once, so it needs less time than a point.
const CAPACITY_SECONDS: &str = "6";
/// If the load generator sends more than 1% of its puts this late, it may have been the limit.
const MAX_LATE_MS: f64 = 100.0;

/// The points of the sweep.
#[derive(Debug, Args)]
#[group(id = "overload_sweep")]
pub(crate) struct Sweep {
    /// With --overload: what limits the capacity, with commas.
    #[arg(long, requires = "overload", value_delimiter = ',', default_values = ["disk", "cpu"])]
    limit: Vec<Limit>,
    /// With --overload: the offered loads as multiples of the capacity, with commas. By default 0.5, 1, 1.5 and 3, and for
    /// the disks also 10.
    #[arg(long, requires = "overload", value_delimiter = ',', value_parser = positive)]
    times: Vec<f64>,
    /// With --overload: take this many puts a second as the capacity, instead of measuring it.
    #[arg(long, requires = "overload", value_parser = positive)]
    capacity: Option<f64>,
    /// With --overload: send retries in addition to the offered load, instead of as a part of it.
    #[arg(long, requires = "overload")]
    retry_storm: bool,
}

impl Sweep {
    /// Whether the results can be plotted, which needs at least two offered loads.
    pub(crate) fn has_curves(&self) -> bool {
        self.times.len() != 1
    }

    fn multiples(&self, limit: Limit) -> &[f64] {
        match limit {
            _ if !self.times.is_empty() => &self.times,
            Limit::Disk => &[0.5, 1.0, 1.5, 3.0, 10.0],
            Limit::Cpu => &[0.5, 1.0, 1.5, 3.0],
        }
    }
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number: &f64| number.is_finite() && *number > 0.0)
        .ok_or("must be a number above 0")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Limit {
    /// Disks of 4 MiB/s, and values of 100 kB.
    Disk,
    /// 8% of a core for each member, and values of 256 bytes.
    Cpu,
}

impl Limit {
    const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Cpu => "cpu",
        }
    }

    const fn value_bytes(self) -> &'static str {
        match self {
            Self::Disk => "100000",
            Self::Cpu => "256",
        }
    }

    /// Enough clients to saturate a store, and few enough that each put stays far below its deadline.
    const fn closed_loop_clients(self) -> &'static str {
        match self {
            Self::Disk => "12",
            Self::Cpu => "256",
        }
    }
}

/// Runs the trials, writes `overload.jsonl`, `overload.md` and the servers' logs to `out`, and prints the table. Each point
/// is measured for `seconds`. Returns the number of points at which the load generator fell behind its schedule.
pub(crate) fn run(
    sweep: &Sweep,
    peers: &[Peer],
    rounds: usize,
    seconds: u32,
    out: &Path,
) -> anyhow::Result<usize> {
    if sweep.limit.contains(&Limit::Cpu) {
        cpu::CpuLimit::create(0)?; // Fails now, and not after the minutes that the disks take.
    }
    let stores: Vec<_> = peers.iter().filter(|peer| peer.supports_size(trial::MEMBERS)).collect();
    ensure!(!stores.is_empty(), "--overload needs a server that forms a cluster: Metastore or etcd");
    let logs = out.join("overload-logs");
    fs::create_dir_all(&logs)?;
    let (mut file, mut rows) = (File::create(out.join("overload.jsonl"))?, Vec::new());
    for round in 1..=rounds {
        for &limit in &sweep.limit {
            for store in &stores {
                let curve = Curve { sweep, store, limit, round, seconds, logs: &logs };
                curve.measure(|row| {
                    eprint!("{}", table::line(&row));
                    writeln!(file, "{row}")?;
                    rows.push(row);
                    Ok(())
                })?;
            }
        }
    }
    let table = table::markdown(&rows);
    fs::write(out.join("overload.md"), &table)?;
    println!("{table}");
    Ok(rows.iter().filter(|row| is_generator_late(row)).count())
}

fn is_generator_late(row: &Value) -> bool {
    row["late_p99_ms"].as_f64().is_some_and(|late| late > MAX_LATE_MS)
}

/// The trials of one store under one limit, in one round.
struct Curve<'a> {
    sweep: &'a Sweep,
    store: &'a Peer,
    limit: Limit,
    round: usize,
    seconds: u32,
    logs: &'a Path,
}

impl Curve<'_> {
    fn measure(&self, mut record: impl FnMut(Value) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let capacity = if let Some(capacity) = self.sweep.capacity {
            capacity
        } else {
            let flags = ["--clients", self.limit.closed_loop_clients(), "--seconds", CAPACITY_SECONDS];
            let row = self.trial("capacity", &flags)?;
            let capacity = row["a_second"].as_f64().context("the report of load has no a_second")?;
            ensure!(capacity > 0.0, "{} acknowledged no put in a closed loop: {row}", self.store.name);
            record(row)?;
            capacity
        };
        for &times in self.sweep.multiples(self.limit) {
            let (rate, seconds) = ((capacity * times).round().max(1.0).to_string(), self.seconds.to_string());
            let mut flags = vec!["--rate", &rate, "--seconds", &seconds];
            if self.sweep.retry_storm {
                flags.push("--retry-storm");
            }
            let mut row = self.trial(&times.to_string(), &flags)?;
            row["times"] = times.into();
            row["goodput"] = row["a_second"].as_f64().map(|goodput| goodput / capacity).into();
            record(row)?;
        }
        Ok(())
    }

    fn trial(&self, name: &str, flags: &[&str]) -> anyhow::Result<Value> {
        let Self { store, limit, round, .. } = *self;
        let log = self.logs.join(format!("{}-{}-{name}-{round}.log", store.name, limit.name()));
        let mut row = trial::run(store, limit, flags, &log)?;
        row["round"] = round.into();
        row["server"] = store.name.into();
        row["limit"] = limit.name().into();
        Ok(row)
    }
}
