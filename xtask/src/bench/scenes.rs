//! Moments in which stores are known to hurt: a million keys, a start with a long log, thousands of watchers, and what a
//! member does for itself while clients write.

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
    FOREIGN_PERCENT, has_failures,
    judge::median,
    load, load_that_may_fail, others,
    peers::Peer,
    rounds::{self, Round},
};
use crate::servers::Servers;

const OURS: &str = "metastore";
const KEYS: &str = "1000000";
const WATCHERS: &str = "4000";
/// How long a server may put itself in order after a load.
const IDLE: Duration = Duration::from_secs(30);

/// What is wanted of a figure.
enum Wanted {
    /// At most this part of etcd's.
    OfEtcd(f64),
    /// Less than so many times this other figure of the same server.
    Times(f64, &'static str),
    /// Less than this.
    Below(f64),
    /// It is there to be compared with.
    Nothing,
}

use Wanted::{Below, Nothing, OfEtcd, Times};

/// How much a round measures. Most bounds do not depend on an etcd: to show what it does there, once is enough.
#[derive(Clone, Copy)]
enum Extent {
    All,
    /// What is compared with an etcd, and all that changes the state on the way there.
    Compared,
}

impl Extent {
    /// What is spared is NaN.
    fn unless_spared<const N: usize>(
        self,
        measure: impl FnOnce() -> anyhow::Result<[f64; N]>,
    ) -> anyhow::Result<[f64; N]> {
        match self {
            Self::All => measure(),
            Self::Compared => Ok([f64::NAN; N]),
        }
    }
}

/// Puts that leave the server time for something else.
const PACED: [&str; 4] = ["--rate", "200", "--clients", "8"];
/// A million puts.
const FEW_KEYS: [&str; 4] = ["--keys", "10000", "--versions", "100"];
/// Keys that are written again at a time until a checkpoint begins, and how often at most.
const REWRITTEN: &str = "50000";
const MOST_REWRITES: u32 = 60;
/// Puts over which the bytes written are counted: enough for three checkpoints.
const LONG_RUN: f64 = 1e6;
/// The same for an etcd, which writes its state ten times a second: a put takes as much in a short run as in a long one.
const SHORT_RUN: f64 = 1e5;

const NO_WATCHERS: &str = "put p50 at 10 a second, ms";
const IDLE_P99: &str = "put p99 with 1 M keys, ms";

/// The figures, in the order in which they are measured.
const FIGURES: [(&str, Wanted); 17] = [
    (NO_WATCHERS, Nothing),
    ("the same with 4,000 watchers, ms", Times(2.0, NO_WATCHERS)),
    ("20,000 leases due together: the last is gone so late, ms", Below(1000.0)),
    ("put p99 meanwhile, ms", Below(20.0)),
    ("memory with 1 M keys, idle for 30 s, MiB", OfEtcd(0.5)),
    (IDLE_P99, Nothing),
    ("the same while a snapshot is saved, ms", Times(2.0, IDLE_P99)),
    ("the same while all is read, ms", Times(2.0, IDLE_P99)),
    ("the same while history is compacted, ms", Times(2.0, IDLE_P99)),
    ("the same while the member defragments, ms", Times(2.0, IDLE_P99)),
    ("the first of 1 M keys, ms", Below(1.0)),
    ("SIGKILL, start to the first linearizable read, ms", OfEtcd(0.5)),
    ("the same with the log at its longest, ms", OfEtcd(0.5)),
    ("put p99 right after, while a checkpoint is written, ms", Times(2.0, IDLE_P99)),
    ("bytes written a put, checkpoints included", OfEtcd(0.5)),
    ("memory of three with 1 M puts over 10,000 keys, MiB", Nothing),
    ("the same compacted, idle for 30 s, MiB", OfEtcd(1.0 / 3.0)),
];

/// Goes through all scenes with every server that has keys, for so many quiet rounds; a Markdown table of the medians.
/// That takes more than an hour, so `scenes.jsonl` and `scenes.md` in `out` are written after each round.
pub fn run(peers: &[Peer], wanted: usize, out: &Path) -> anyhow::Result<String> {
    let peers: Vec<_> = peers.iter().filter(|peer| peer.can_have(3)).enumerate().collect();
    let mut measured: Vec<_> = peers.iter().map(|(_, peer)| (peer.name, Vec::new())).collect();
    let (dir, mut rows) = (out.join("data"), File::create(out.join("scenes.jsonl"))?);
    let mut rewrites = 0;
    rounds::make(&peers, wanted, |&(place, peer), round| {
        eprintln!("round {round} of {wanted}: {}", peer.name);
        let (figures, foreign) = match others::during(|| all(peer, round, &dir, &mut rewrites)) {
            Ok(found) => found,
            Err(error) if peer.name == OURS => return Err(error.context(OURS)),
            Err(error) => {
                eprintln!("{} failed, this round does not count: {error:#}", peer.name);
                return Ok(Round::Failed);
            }
        };
        fs::remove_dir_all(&dir)?;
        writeln!(rows, "{}", row(peer.name, round, &figures, foreign))?;
        if foreign >= FOREIGN_PERCENT {
            eprintln!("others had {foreign:.0} % of the machine: this round does not count");
            return Ok(Round::Disturbed);
        }
        measured[place].1.push(figures);
        fs::write(out.join("scenes.md"), summary(&measured))?;
        Ok(Round::Quiet)
    })?;
    Ok(summary(&measured))
}

/// One round of one server, quiet or not. What was spared is left out.
fn row(server: &str, round: usize, figures: &[f64], foreign: f64) -> Value {
    let measured = FIGURES.iter().zip(figures).filter(|(_, value)| !value.is_nan());
    // JSON has no number for an endless p99: it becomes null.
    let named = measured
        .map(|((what, _), value)| json!({"what": what, "value": value, "puts_failed": value.is_infinite()}));
    json!({"server": server, "round": round, "foreign_percent": foreign, "figures": named.collect::<Value>()})
}

/// The table of the servers that had a quiet round.
fn summary(measured: &[(&str, Vec<Vec<f64>>)]) -> String {
    let quiet = measured.iter().filter(|(_, rounds)| !rounds.is_empty());
    let (columns, counts): (Vec<_>, Vec<_>) =
        quiet.map(|(name, rounds)| ((*name, medians(rounds)), rounds.len().to_string())).unzip();
    format!("{}| quiet rounds | {} |  |  |\n", table(&columns), counts.join(" | "))
}

fn medians(rounds: &[Vec<f64>]) -> Vec<f64> {
    let of = |number: usize| {
        let measured = rounds.iter().map(|figures| figures[number]).filter(|figure| !figure.is_nan());
        median(measured.collect()).unwrap_or(f64::NAN)
    };
    (0..FIGURES.len()).map(of).collect()
}

/// The figures of one server. `rewrites` is what took this store's log to its longest; those after it are written as much.
fn all(peer: &Peer, round: usize, dir: &Path, rewrites: &mut u32) -> anyhow::Result<Vec<f64>> {
    let extent = if peer.name == OURS || round == 1 { Extent::All } else { Extent::Compared };
    let mut figures = Vec::from(extent.unless_spared(|| empty(peer.start(1, dir)?))?);
    let mut servers = peer.start(1, dir)?;
    figures.extend(large(&mut servers, extent)?);
    if peer.name == OURS {
        *rewrites = 0;
        while !servers.writes_checkpoint() {
            ensure!(*rewrites < MOST_REWRITES, "no checkpoint after {rewrites} times {REWRITTEN} puts");
            load(&servers, "fill", &["--keys", REWRITTEN])?;
            *rewrites += 1;
        }
    } else if *rewrites > 0 {
        load(&servers, "fill", &["--keys", REWRITTEN, "--versions", &rewrites.to_string()])?;
    }
    figures.extend(longest_log(servers)?);
    figures.push(bytes_written(peer.start(1, dir)?, if peer.name == OURS { LONG_RUN } else { SHORT_RUN })?);
    figures.extend(few_keys(peer.start(3, dir)?)?);
    Ok(figures)
}

/// Watchers and leases.
fn empty(servers: Servers) -> anyhow::Result<[f64; 4]> {
    let few = load(&servers, "put", &["--rate", "10", "--clients", "4"])?;
    let watched = load(&servers, "watch", &["--rate", "10", "--clients", WATCHERS, "--connections", "16"])?;
    let ending = beside(&servers, "expire", &[])?;
    let late = ending["beside_ms"].as_f64().context("load tells no delay")?;
    Ok([ms(&few, "p50_us")?, ms(&watched, "put_p50_us")?, late, p99(&ending)?])
}

/// A million keys.
fn large(servers: &mut Servers, extent: Extent) -> anyhow::Result<Vec<f64>> {
    load(servers, "fill", &["--keys", KEYS])?;
    let mut figures = vec![idle_memory(servers)?];
    let during = |chore| p99(&beside(servers, chore, &["--keys", KEYS])?);
    figures.extend(extent.unless_spared(|| {
        let idle = load(servers, "put", &[&PACED[..], &["--keys", KEYS, "--seconds", "10"]].concat())?;
        Ok([p99(&idle)?, during("snapshot")?, during("read")?])
    })?);
    figures.extend([during("compact")?, during("defragment")?]);
    let first = ["--filled", "--keys", KEYS, "--limit", "1", "--clients", "1"];
    figures.extend(extent.unless_spared(|| Ok([ms(&load(servers, "range", &first)?, "p50_us")?]))?);
    figures.push(servers.kill_and_start()?.as_secs_f64() * 1e3);
    Ok(figures)
}

/// A death before the checkpoint that was due is whole. The start begins it again.
fn longest_log(mut servers: Servers) -> anyhow::Result<[f64; 2]> {
    let start = servers.kill_and_start()?;
    let beside = load(&servers, "put", &[&PACED[..], &["--keys", KEYS, "--seconds", "2"]].concat())?;
    Ok([start.as_secs_f64() * 1e3, ms(&beside, "p99_us")?])
}

/// What the disk takes for a put of one of 64 clients.
fn bytes_written(servers: Servers, least_puts: f64) -> anyhow::Result<f64> {
    let (mut puts, mut bytes) = (0.0, 0.0);
    while puts < least_puts {
        let row = load(&servers, "put", &["--seconds", "20"])?;
        let more = row["operations"].as_f64().filter(|more| *more > 0.0).context("no put was answered")?;
        puts += more;
        bytes += more * row["written_bytes"].as_f64().context("load tells no bytes")?;
    }
    Ok(bytes / puts)
}

/// Much history, and what is left when it is forgotten.
fn few_keys(servers: Servers) -> anyhow::Result<Vec<f64>> {
    load(&servers, "fill", &FEW_KEYS)?;
    // No p99 is taken here that would tell of a put that failed, so none may.
    let before = load(&servers, "put", &paced_beside("compact"))?;
    Ok(vec![memory(&before)?, idle_memory(&servers)?])
}

/// What servers with keys have after they were left alone.
fn idle_memory(servers: &Servers) -> anyhow::Result<f64> {
    sleep(IDLE);
    memory(&load(servers, "get", &["--filled", "--rate", "1", "--clients", "1", "--seconds", "1"])?)
}

/// Paced puts while the server does a chore. They may fail: an etcd that defragments lets them time out.
fn beside(servers: &Servers, chore: &str, flags: &[&str]) -> anyhow::Result<Value> {
    load_that_may_fail(servers, "put", &[&paced_beside(chore), flags].concat())
}

fn paced_beside(chore: &str) -> Vec<&str> {
    [&PACED[..], &["--seconds", "120", "--beside", chore]].concat()
}

/// Endless if a put failed: the times are only of those that were answered.
fn p99(row: &Value) -> anyhow::Result<f64> {
    if has_failures(row) { Ok(f64::INFINITY) } else { ms(row, "p99_us") }
}

fn memory(row: &Value) -> anyhow::Result<f64> {
    row["rss_mib"].as_f64().context("load tells no memory")
}

fn ms(row: &Value, figure: &str) -> anyhow::Result<f64> {
    Ok(row[figure].as_f64().with_context(|| format!("load tells no {figure}"))? / 1e3)
}

fn table(columns: &[(&str, Vec<f64>)]) -> String {
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    let mut table =
        format!("| | {} | wanted | |\n|---|{}---|---|\n", names.join(" | "), "---|".repeat(names.len()));
    for (number, (what, wanted)) in FIGURES.iter().enumerate() {
        let values: Vec<f64> = columns.iter().map(|(_, figures)| figures[number]).collect();
        let told: Vec<String> = values.iter().map(|value| format!("{value:.1}")).collect();
        let (word, verdict) = judged(wanted, columns, number);
        // Writing into a string cannot fail.
        let _ = writeln!(table, "| {what} | {} | {word} | {verdict} |", told.join(" | "));
    }
    table
}

/// What is wanted, and whether this store is there; nothing if there is nobody to compare with.
fn judged(wanted: &Wanted, columns: &[(&str, Vec<f64>)], number: usize) -> (String, &'static str) {
    let ours = columns.iter().find(|(name, _)| *name == OURS).map(|(_, figures)| figures);
    let etcd =
        columns.iter().find(|(name, _)| *name == super::peers::ETCD).map(|(_, figures)| figures[number]);
    let (word, bound) = match wanted {
        OfEtcd(part) => (format!("{part:.2} of etcd's"), etcd.map(|etcd| etcd * part)),
        Times(times, other) => {
            let place = FIGURES.iter().position(|(name, _)| name == other);
            (format!("below {times} times"), place.and_then(|place| Some(ours?[place] * times)))
        }
        Below(bound) => (format!("below {bound}"), Some(*bound)),
        Nothing => return (String::new(), ""),
    };
    let verdict = match (ours, bound) {
        (Some(ours), Some(bound)) if ours[number] <= bound => "met",
        (Some(_), Some(_)) => "**not met**",
        _ => "",
    };
    (word, verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_medians_of_what_was_measured_and_no_server_without_a_quiet_round() {
        let rounds = [9.0, f64::NAN, f64::NAN, 1.0, 2.0].map(|value| vec![value; FIGURES.len()]).to_vec();
        let table = summary(&[("metastore", rounds), ("etcd-3.7.3", Vec::new())]);
        assert!(table.contains(&format!("| {NO_WATCHERS} | 2.0 |  |  |\n")), "{table}");
        assert!(table.ends_with("| quiet rounds | 5 |  |  |\n"), "{table}");
    }

    #[test]
    fn puts_that_failed_make_no_p99_better() {
        assert_eq!(p99(&json!({"p99_us": 1500, "errors": {}})).unwrap(), 1.5);
        assert_eq!(p99(&json!({"p99_us": 1500, "errors": {"timed out": 8}})).unwrap(), f64::INFINITY);
    }

    #[test]
    fn the_json_tells_what_was_spared_from_a_put_that_failed() {
        let row = row("etcd-3.7.3", 2, &[1.5, f64::NAN, f64::INFINITY], 0.0);
        let figures = json!([
            {"what": FIGURES[0].0, "value": 1.5, "puts_failed": false},
            {"what": FIGURES[2].0, "value": null, "puts_failed": true},
        ]);
        assert_eq!(row["figures"], figures);
    }

    #[test]
    fn figures_are_judged_by_the_reference_etcd_or_by_ones_own() {
        let ours = [
            1.0, 1.5, 900.0, 21.0, 300.0, 2.0, 3.9, 5.0, 3.9, 3.0, 0.5, 2000.0, 3000.0, 3.0, 700.0, 900.0,
            100.0,
        ]
        .to_vec();
        let theirs = |factor: f64| ours.iter().map(|value| value * factor).collect::<Vec<_>>();
        let columns = [("metastore", ours.clone()), ("other", theirs(3.0)), ("etcd-3.7.3", theirs(1.5))];
        let verdicts: Vec<&str> = FIGURES
            .iter()
            .enumerate()
            .map(|(number, (_, wanted))| judged(wanted, &columns, number).1)
            .collect();
        let (yes, no) = ("met", "**not met**");
        assert_eq!(verdicts, ["", yes, yes, no, no, "", yes, no, yes, yes, yes, no, no, yes, no, "", no]);
    }
}
