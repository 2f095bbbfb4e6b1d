//! Implements `cargo xtask bench --scenes`, which runs stress scenarios on Metastore and etcd: a million keys, a restart with a
//! long log, thousands of watchers, and maintenance while clients write. [`METRICS`] lists the results and their targets. A round
//! runs the scenarios on one server. It counts only if it is "quiet": unrelated processes used little CPU. `load` runs the
//! load generator, and returns its JSON report. A `Peer` is a product under comparison, not a Raft peer.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::Write as _,
    path::Path,
    thread::sleep,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{
    MAX_FOREIGN_PERCENT, foreign_cpu, has_failures, load, load_that_may_fail,
    peers::Peer,
    report::median,
    rounds::{self, Round},
};
use crate::servers::Servers;

const OURS: &str = "metastore";
const KEYS: &str = "1000000";
const WATCHERS: &str = "4000";
/// The time that a server gets for background work after a load.
const IDLE: Duration = Duration::from_secs(30);

enum Target {
    /// At most this fraction of etcd's value.
    FractionOfEtcd(f64),
    /// At most this multiple of the named metric of the same server.
    TimesMetric(f64, &'static str),
    AtMost(f64),
    Baseline,
}

use Target::{AtMost, Baseline, FractionOfEtcd, TimesMetric};

/// Which metrics a round measures. Most targets do not depend on etcd's result, so etcd gets `All` only in round 1.
#[derive(Clone, Copy)]
enum Coverage {
    All,
    /// Only the metrics that are compared with etcd's, and the steps that change the state before them.
    VersusEtcd,
}

impl Coverage {
    /// Runs `measure`, or returns NaN for each metric if this round skips it.
    fn unless_skipped<const N: usize>(
        self,
        measure: impl FnOnce() -> anyhow::Result<[f64; N]>,
    ) -> anyhow::Result<[f64; N]> {
        match self {
            Self::All => measure(),
            Self::VersusEtcd => Ok([f64::NAN; N]),
        }
    }
}

/// A light load of puts, which leaves the server capacity for a background operation.
const PACED_PUTS: [&str; 4] = ["--rate", "200", "--clients", "8"];
const FEW_KEYS: [&str; 4] = ["--keys", "10000", "--versions", "100"]; // A million puts in all.
/// To grow the log, each pass rewrites this many keys. Metastore must start a checkpoint within [`MAX_REWRITES`] passes.
const REWRITTEN_KEYS: &str = "50000";
const MAX_REWRITES: u32 = 60;
/// The number of puts over which Metastore's written bytes are averaged. It spans three checkpoints.
const OUR_PUTS: f64 = 1e6;
/// The same for etcd, which commits its backend ten times a second, so that a short run gives the same average.
const ETCD_PUTS: f64 = 1e5;

const UNWATCHED_P50: &str = "put p50 at 10 a second, ms";
const IDLE_P99: &str = "put p99 with 1 M keys, ms";

/// The metrics and their targets, in the order of their measurement.
const METRICS: [(&str, Target); 17] = [
    (UNWATCHED_P50, Baseline),
    ("the same with 4,000 watchers, ms", TimesMetric(2.0, UNWATCHED_P50)),
    ("20,000 leases expire together: delay until the last is revoked, ms", AtMost(1000.0)),
    ("put p99 meanwhile, ms", AtMost(20.0)),
    ("memory with 1 M keys, idle for 30 s, MiB", FractionOfEtcd(0.5)),
    (IDLE_P99, Baseline),
    ("the same while a snapshot is saved, ms", TimesMetric(2.0, IDLE_P99)),
    ("the same while all is read, ms", TimesMetric(2.0, IDLE_P99)),
    ("the same while history is compacted, ms", TimesMetric(2.0, IDLE_P99)),
    ("the same while the member defragments, ms", TimesMetric(2.0, IDLE_P99)),
    ("the first of 1 M keys, ms", AtMost(1.0)),
    ("SIGKILL, start to the first linearizable read, ms", FractionOfEtcd(0.5)),
    ("the same with the log at its longest, ms", FractionOfEtcd(0.5)),
    ("put p99 right after, while a checkpoint is written, ms", TimesMetric(2.0, IDLE_P99)),
    ("bytes written a put, checkpoints included", FractionOfEtcd(0.5)),
    ("memory of three with 1 M puts over 10,000 keys, MiB", Baseline),
    ("the same compacted, idle for 30 s, MiB", FractionOfEtcd(1.0 / 3.0)),
];

/// Runs `required` quiet rounds on every server that can form a cluster of three. Returns a Markdown table of the medians. That
/// takes more than an hour, so `scenes.jsonl` and `scenes.md` in `out` are written after each round.
pub(crate) fn run(peers: &[Peer], required: usize, out: &Path) -> anyhow::Result<String> {
    let peers: Vec<_> = peers.iter().filter(|peer| peer.supports_size(3)).enumerate().collect();
    let mut measured: Vec<_> = peers.iter().map(|(_, peer)| (peer.name, Vec::new())).collect();
    let (dir, mut rows) = (out.join("data"), File::create(out.join("scenes.jsonl"))?);
    let mut rewrites = 0;
    rounds::repeat(&peers, required, |&(index, peer), round| {
        eprintln!("round {round} of {required}: {}", peer.name);
        let result = foreign_cpu::during(|| measure_round(peer, round, &dir, &mut rewrites));
        let (metrics, foreign) = match result {
            Ok(measurement) => measurement,
            Err(error) if peer.name == OURS => return Err(error.context(OURS)),
            Err(error) => {
                eprintln!("{} failed, this round does not count: {error:#}", peer.name);
                return Ok(Round::Failed);
            }
        };
        fs::remove_dir_all(&dir)?;
        writeln!(rows, "{}", row(peer.name, round, &metrics, foreign))?;
        if foreign >= MAX_FOREIGN_PERCENT {
            eprintln!("other processes used {foreign:.0} % of the CPUs: this round does not count");
            return Ok(Round::Disturbed);
        }
        measured[index].1.push(metrics);
        fs::write(out.join("scenes.md"), summary(&measured))?;
        Ok(Round::Quiet)
    })?;
    Ok(summary(&measured))
}

/// Returns the JSON row of one server's round, even a disturbed one. Skipped metrics are omitted.
fn row(server: &str, round: usize, metrics: &[f64], foreign: f64) -> Value {
    let measured = METRICS.iter().zip(metrics).filter(|(_, value)| !value.is_nan());
    // JSON has no infinity, so an infinite p99 becomes null.
    let to_json =
        |label: &str, value: f64| json!({"what": label, "value": value, "puts_failed": value.is_infinite()});
    let named = measured.map(|((label, _), value)| to_json(label, *value));
    json!({"server": server, "round": round, "foreign_percent": foreign, "figures": named.collect::<Value>()})
}

/// Returns the table of medians. `measured` has the name of each server, and the metrics of each of its quiet rounds.
fn summary(measured: &[(&str, Vec<Vec<f64>>)]) -> String {
    let quiet = measured.iter().filter(|(_, rounds)| !rounds.is_empty());
    let (columns, counts): (Vec<_>, Vec<_>) =
        quiet.map(|(name, rounds)| ((*name, medians(rounds)), rounds.len().to_string())).unzip();
    format!("{}| quiet rounds | {} |  |  |\n", table(&columns), counts.join(" | "))
}

fn medians(rounds: &[Vec<f64>]) -> Vec<f64> {
    let median_at = |position: usize| {
        let measured = rounds.iter().map(|metrics| metrics[position]).filter(|metric| !metric.is_nan());
        median(measured.collect()).unwrap_or(f64::NAN)
    };
    (0..METRICS.len()).map(median_at).collect()
}

/// Measures one round of one server. Metastore's log is longest when it starts a checkpoint (a Raft snapshot), so its round
/// rewrites keys until then, and stores the number of passes in `rewrites`. The other servers get the same number of passes.
fn measure_round(peer: &Peer, round: usize, dir: &Path, rewrites: &mut u32) -> anyhow::Result<Vec<f64>> {
    let coverage = if peer.name == OURS || round == 1 { Coverage::All } else { Coverage::VersusEtcd };
    let mut metrics = Vec::from(coverage.unless_skipped(|| watchers_and_leases(peer.start(1, dir)?))?);
    let mut servers = peer.start(1, dir)?; // A new cluster of one member.
    metrics.extend(million_keys(&mut servers, coverage)?);
    if peer.name == OURS {
        *rewrites = 0;
        while !servers.writes_checkpoint() {
            ensure!(*rewrites < MAX_REWRITES, "no checkpoint after {rewrites} times {REWRITTEN_KEYS} puts");
            load(&servers, "fill", &["--keys", REWRITTEN_KEYS])?;
            *rewrites += 1;
        }
    } else if *rewrites > 0 {
        load(&servers, "fill", &["--keys", REWRITTEN_KEYS, "--versions", &rewrites.to_string()])?;
    }
    metrics.extend(restart_with_longest_log(servers)?);
    metrics.push(bytes_written(peer.start(1, dir)?, if peer.name == OURS { OUR_PUTS } else { ETCD_PUTS })?);
    metrics.extend(memory_with_history(peer.start(3, dir)?)?);
    Ok(metrics)
}

/// Returns the first four of [`METRICS`], on an empty store: the cost of watchers, and of leases that expire together.
fn watchers_and_leases(servers: Servers) -> anyhow::Result<[f64; 4]> {
    let unwatched = load(&servers, "put", &["--rate", "10", "--clients", "4"])?;
    let watched = load(&servers, "watch", &["--rate", "10", "--clients", WATCHERS, "--connections", "16"])?;
    let expiry = puts_during(&servers, "expire", &[])?;
    let expiry_delay_ms = expiry["beside_ms"].as_f64().context("the report of load has no beside_ms")?;
    Ok([ms(&unwatched, "p50_us")?, ms(&watched, "put_p50_us")?, expiry_delay_ms, p99(&expiry)?])
}

/// Measures memory, maintenance operations and a restart with a million keys.
fn million_keys(servers: &mut Servers, coverage: Coverage) -> anyhow::Result<Vec<f64>> {
    load(servers, "fill", &["--keys", KEYS])?;
    let mut metrics = vec![idle_memory(servers)?];
    let during = |operation| p99(&puts_during(servers, operation, &["--keys", KEYS])?);
    metrics.extend(coverage.unless_skipped(|| {
        let idle = load(servers, "put", &[&PACED_PUTS[..], &["--keys", KEYS, "--seconds", "10"]].concat())?;
        Ok([p99(&idle)?, during("snapshot")?, during("read")?])
    })?);
    metrics.extend([during("compact")?, during("defragment")?]);
    let first_key = ["--filled", "--keys", KEYS, "--limit", "1", "--clients", "1"];
    metrics.extend(coverage.unless_skipped(|| Ok([ms(&load(servers, "range", &first_key)?, "p50_us")?]))?);
    metrics.push(servers.kill_and_start()?.as_secs_f64() * 1e3);
    Ok(metrics)
}

/// Kills the server during its checkpoint. Returns the restart time, and the put p99 while the checkpoint is written again.
fn restart_with_longest_log(mut servers: Servers) -> anyhow::Result<[f64; 2]> {
    let start = servers.kill_and_start()?;
    let puts = load(&servers, "put", &[&PACED_PUTS[..], &["--keys", KEYS, "--seconds", "2"]].concat())?;
    Ok([start.as_secs_f64() * 1e3, ms(&puts, "p99_us")?])
}

/// Returns the bytes written to disk per put, with 64 clients.
fn bytes_written(servers: Servers, min_puts: f64) -> anyhow::Result<f64> {
    let (mut puts, mut bytes) = (0.0, 0.0);
    while puts < min_puts {
        let row = load(&servers, "put", &["--seconds", "20"])?;
        let count = row["operations"].as_f64().filter(|count| *count > 0.0).context("no put succeeded")?;
        puts += count;
        bytes += count * row["written_bytes"].as_f64().context("the report of load has no written_bytes")?;
    }
    Ok(bytes / puts)
}

/// Returns the memory with a long history, and the memory after its compaction.
fn memory_with_history(servers: Servers) -> anyhow::Result<Vec<f64>> {
    load(&servers, "fill", &FEW_KEYS)?;
    // This load compacts the history. Unlike `puts_during`, it fails if a put fails, because no p99 would show that.
    let before = load(&servers, "put", &paced_flags("compact"))?;
    Ok(vec![memory(&before)?, idle_memory(&servers)?])
}

fn idle_memory(servers: &Servers) -> anyhow::Result<f64> {
    sleep(IDLE);
    // This minimal load runs only because its report has the servers' memory.
    memory(&load(servers, "get", &["--filled", "--rate", "1", "--clients", "1", "--seconds", "1"])?)
}

/// Sends paced puts during a background operation. Puts may fail, because they time out while etcd defragments.
fn puts_during(servers: &Servers, operation: &str, flags: &[&str]) -> anyhow::Result<Value> {
    load_that_may_fail(servers, "put", &[&paced_flags(operation), flags].concat())
}

fn paced_flags(operation: &str) -> Vec<&str> {
    [&PACED_PUTS[..], &["--seconds", "120", "--beside", operation]].concat() // `--beside` runs it during the puts.
}

/// Returns infinity if a put failed, because the latencies cover only the successful puts.
fn p99(row: &Value) -> anyhow::Result<f64> {
    if has_failures(row) { Ok(f64::INFINITY) } else { ms(row, "p99_us") }
}

fn memory(row: &Value) -> anyhow::Result<f64> {
    row["rss_mib"].as_f64().context("the report of load has no rss_mib")
}

fn ms(row: &Value, metric: &str) -> anyhow::Result<f64> {
    Ok(row[metric].as_f64().with_context(|| format!("the report of load has no {metric}"))? / 1e3)
}

fn table(columns: &[(&str, Vec<f64>)]) -> String {
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    let mut table =
        format!("| | {} | wanted | |\n|---|{}---|---|\n", names.join(" | "), "---|".repeat(names.len()));
    for (position, (label, target)) in METRICS.iter().enumerate() {
        let values: Vec<f64> = columns.iter().map(|(_, metrics)| metrics[position]).collect();
        let cells: Vec<String> = values.iter().map(|value| format!("{value:.1}")).collect();
        let (description, verdict) = check_target(target, columns, position);
        let _ = writeln!(table, "| {label} | {} | {description} | {verdict} |", cells.join(" | "));
    }
    table
}

/// Returns the target's description, and whether Metastore meets it. The verdict is empty if a measurement is missing.
fn check_target(target: &Target, columns: &[(&str, Vec<f64>)], position: usize) -> (String, &'static str) {
    let ours = columns.iter().find(|(name, _)| *name == OURS).map(|(_, metrics)| metrics);
    let etcd =
        columns.iter().find(|(name, _)| *name == super::peers::ETCD).map(|(_, metrics)| metrics[position]);
    let (description, bound) = match target {
        FractionOfEtcd(fraction) => (format!("{fraction:.2} of etcd's"), etcd.map(|etcd| etcd * fraction)),
        TimesMetric(times, other) => {
            let index = METRICS.iter().position(|(name, _)| name == other);
            (format!("below {times} times"), index.and_then(|index| Some(ours?[index] * times)))
        }
        AtMost(bound) => (format!("below {bound}"), Some(*bound)),
        Baseline => return (String::new(), ""),
    };
    let verdict = match (ours, bound) {
        (Some(ours), Some(bound)) if ours[position] <= bound => "met",
        (Some(_), Some(_)) => "**not met**",
        _ => "",
    };
    (description, verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_ignores_skipped_metrics_and_servers_without_a_quiet_round() {
        let rounds = [9.0, f64::NAN, f64::NAN, 1.0, 2.0].map(|value| vec![value; METRICS.len()]).to_vec();
        let table = summary(&[("metastore", rounds), ("etcd-3.7.3", Vec::new())]);
        assert!(table.contains(&format!("| {UNWATCHED_P50} | 2.0 |  |  |\n")), "{table}");
        assert!(table.ends_with("| quiet rounds | 5 |  |  |\n"), "{table}");
    }

    #[test]
    fn a_failed_put_makes_the_p99_infinite() {
        assert_eq!(p99(&json!({"p99_us": 1500, "errors": {}})).unwrap(), 1.5);
        assert_eq!(p99(&json!({"p99_us": 1500, "errors": {"timed out": 8}})).unwrap(), f64::INFINITY);
    }

    #[test]
    fn the_json_distinguishes_a_skipped_metric_from_a_failed_put() {
        let row = row("etcd-3.7.3", 2, &[1.5, f64::NAN, f64::INFINITY], 0.0);
        let metrics = json!([
            {"what": METRICS[0].0, "value": 1.5, "puts_failed": false},
            {"what": METRICS[2].0, "value": null, "puts_failed": true},
        ]);
        assert_eq!(row["figures"], metrics);
    }

    #[test]
    fn targets_are_relative_to_etcd_or_to_another_metric() {
        // One value for each of `METRICS`. etcd's are 1.5 times as high, so every target that is a fraction of etcd's is missed.
        let ours = [
            1.0, 1.5, 900.0, 21.0, 300.0, 2.0, 3.9, 5.0, 3.9, 3.0, 0.5, 2000.0, 3000.0, 3.0, 700.0, 900.0,
            100.0,
        ]
        .to_vec();
        let theirs = |factor: f64| ours.iter().map(|value| value * factor).collect::<Vec<_>>();
        let columns = [("metastore", ours.clone()), ("other", theirs(3.0)), ("etcd-3.7.3", theirs(1.5))];
        let verdict = |position: usize| check_target(&METRICS[position].1, &columns, position).1;
        let verdicts: Vec<&str> = (0..METRICS.len()).map(verdict).collect();
        let (yes, no) = ("met", "**not met**");
        assert_eq!(verdicts, ["", yes, yes, no, no, "", yes, no, yes, yes, yes, no, no, yes, no, "", no]);
    }
}
