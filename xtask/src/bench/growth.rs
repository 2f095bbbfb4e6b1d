//! What one more costs when there are many already: keys, leases, watchers, replicas. Costs are the servers' CPU, which
//! hardly depends on what else the machine does.

use std::{fmt::Write as _, path::Path, thread::sleep, time::Duration};

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{
    judge::median,
    load,
    peers::Peer,
    quiet_load,
    rounds::{self, Round},
};
use crate::servers::Servers;

/// A cost must not rise by more than this on the way from few to many.
const WANTED: f64 = 1.5;

/// How long a server may put itself in order after it was filled.
const SETTLED: Duration = Duration::from_secs(20);

/// What there is more and more of.
struct Growth {
    /// What it is counted in.
    over: &'static str,
    /// What is measured then.
    told: &'static str,
    steps: &'static [u32],
    cost: fn(&Peer, u32, &Measure<'_>) -> anyhow::Result<f64>,
}

const GROWTHS: [Growth; 4] = [
    Growth { over: "keys", told: "a put", steps: &[10_000, 100_000, 1_000_000], cost: put_among_keys },
    Growth {
        over: "leases",
        told: "a lease granted, used and revoked",
        steps: &[1_000, 10_000, 100_000],
        cost: lease_among_leases,
    },
    Growth {
        over: "watchers",
        told: "an event of one of them",
        steps: &[1, 10, 100, 1_000, 10_000],
        cost: event_among_watchers,
    },
    Growth { over: "replicas", told: "a put, each replica", steps: &[1, 3, 5], cost: put_of_replica },
];

/// How everything is measured.
pub struct Measure<'a> {
    /// How often; the median counts.
    pub rounds: usize,
    /// Seconds of each.
    pub seconds: u32,
    /// Where servers have their data.
    pub dir: &'a Path,
}

/// The costs with each server, as rows for a graph and as a Markdown table.
pub fn run(peers: &[Peer], measure: &Measure<'_>) -> anyhow::Result<(Vec<Value>, String)> {
    let mut rows = Vec::new();
    let mut table = String::from("| | | server CPU, us | rises by | |\n|---|---|---|---|---|\n");
    for peer in peers.iter().filter(|peer| peer.can_have(3)) {
        for growth in &GROWTHS {
            let mut costs = Vec::new();
            for step in growth.steps {
                eprintln!("{}: {step} {}", peer.name, growth.over);
                let cost = (growth.cost)(peer, *step, measure)
                    .with_context(|| format!("{} with {step} {}", peer.name, growth.over))?;
                rows.push(json!({
                    "server": peer.name, "kind": growth.told, "over": growth.over, growth.over: step, "cpu_us": cost,
                }));
                costs.push(cost);
            }
            line(&mut table, peer.name, growth, &costs);
        }
    }
    Ok((rows, table))
}

fn line(table: &mut String, server: &str, growth: &Growth, costs: &[f64]) {
    let told = |step: &u32| match step {
        1_000_000.. => format!("{} M", step / 1_000_000),
        1_000.. => format!("{} k", step / 1_000),
        _ => step.to_string(),
    };
    let steps: Vec<String> = growth.steps.iter().map(told).collect();
    let costs_told: Vec<String> = costs.iter().map(|cost| format!("{cost:.1}")).collect();
    let rise = rise(costs);
    let verdict = if rise <= WANTED { "met" } else { "**not met**" };
    // Writing into a string cannot fail.
    let _ = writeln!(
        table,
        "| {server}: {} | {} {} | {} | {rise:.2} | {verdict} |",
        growth.told,
        steps.join(", "),
        growth.over,
        costs_told.join(", ")
    );
}

/// How many times as much as with fewer it costs at the worst step. That it falls, because a fixed part is shared by more,
/// is no fault.
fn rise(costs: &[f64]) -> f64 {
    let pairs = costs.iter().enumerate().flat_map(|(at, few)| costs[at..].iter().map(move |many| many / few));
    pairs.fold(1.0, f64::max)
}

/// The median of what one operation of `flags` costs all servers.
fn cpu_us(servers: &Servers, measure: &Measure<'_>, work: &str, flags: &[&str]) -> anyhow::Result<f64> {
    let seconds = measure.seconds.to_string();
    let mut costs = Vec::new();
    rounds::make(&[work], measure.rounds.max(1), |work, _| {
        let flags = [&["--seconds", &seconds], flags].concat();
        let Some(row) = quiet_load(servers, work, &flags)? else { return Ok(Round::Disturbed) };
        costs.push(row["cpu_us"].as_f64().context("load tells no cost")?);
        Ok(Round::Quiet)
    })?;
    median(costs).context("the machine was never quiet")
}

fn put_among_keys(peer: &Peer, keys: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    let servers = peer.start(1, measure.dir)?;
    let keys = keys.to_string();
    load(&servers, "fill", &["--keys", &keys])?;
    sleep(SETTLED);
    cpu_us(&servers, measure, "put", &["--keys", &keys])
}

fn lease_among_leases(peer: &Peer, leases: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    let servers = peer.start(1, measure.dir)?;
    load(&servers, "grant", &["--leases", &leases.to_string()])?;
    sleep(SETTLED);
    cpu_us(&servers, measure, "lease", &[])
}

/// As many events a second with all of them, so that it is one machine's work; fewer where the puts alone would be.
fn event_among_watchers(peer: &Peer, watchers: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    const EVENTS_A_SECOND: u32 = 10_000;
    const MOST_PUTS_A_SECOND: u32 = 1_000;
    let servers = peer.start(1, measure.dir)?;
    let (rate, watchers) =
        ((EVENTS_A_SECOND / watchers).min(MOST_PUTS_A_SECOND).to_string(), watchers.to_string());
    cpu_us(&servers, measure, "watch", &["--rate", &rate, "--clients", &watchers, "--connections", "16"])
}

fn put_of_replica(peer: &Peer, replicas: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    let servers = peer.start(replicas as usize, measure.dir)?;
    Ok(cpu_us(&servers, measure, "put", &[])? / f64::from(replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cost_that_rises_is_a_fault() {
        let table = |costs: &[f64]| {
            let mut table = String::new();
            line(&mut table, "metastore", &GROWTHS[0], costs);
            table
        };
        let met = "| metastore: a put | 10 k, 100 k, 1 M keys | 90.0, 30.0, 36.0 | 1.20 | met |\n";
        assert_eq!(table(&[90.0, 30.0, 36.0]), met);
        assert!(table(&[20.0, 25.0, 31.0]).ends_with("| 1.55 | **not met** |\n"));
    }
}
