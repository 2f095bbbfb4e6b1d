//! Measures how the cost of an operation scales with the number of keys, leases, watchers and replicas. The cost is the servers'
//! CPU time, which depends little on other load on the machine.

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

/// The largest factor by which a cost may rise along an axis.
const MAX_RISE: f64 = 1.5;

/// The time that a server gets for background work after it was filled.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// One axis along which the store grows.
struct Axis {
    /// What `steps` counts.
    over: &'static str,
    /// The operation whose cost is measured.
    operation: &'static str,
    steps: &'static [u32],
    cost: fn(&Peer, u32, &Measure<'_>) -> anyhow::Result<f64>,
}

const AXES: [Axis; 4] = [
    Axis { over: "keys", operation: "a put", steps: &[10_000, 100_000, 1_000_000], cost: put_among_keys },
    Axis {
        over: "leases",
        operation: "a lease granted, used and revoked",
        steps: &[1_000, 10_000, 100_000],
        cost: lease_among_leases,
    },
    Axis {
        over: "watchers",
        operation: "an event of one of them",
        steps: &[1, 10, 100, 1_000, 10_000],
        cost: event_among_watchers,
    },
    Axis { over: "replicas", operation: "a put, each replica", steps: &[1, 3, 5], cost: put_of_replica },
];

/// The settings that all measurements share.
pub struct Measure<'a> {
    /// The number of rounds, whose median is reported.
    pub rounds: usize,
    /// The duration of one round.
    pub seconds: u32,
    /// The directory for the servers' data.
    pub dir: &'a Path,
}

/// Measures every axis on each server. Returns the rows for a graph, and a Markdown table.
pub fn run(peers: &[Peer], measure: &Measure<'_>) -> anyhow::Result<(Vec<Value>, String)> {
    let mut rows = Vec::new();
    let mut table = String::from("| | | server CPU, us | rises by | |\n|---|---|---|---|---|\n");
    for peer in peers.iter().filter(|peer| peer.supports_size(3)) {
        for axis in &AXES {
            let mut costs = Vec::new();
            for step in axis.steps {
                eprintln!("{}: {step} {}", peer.name, axis.over);
                let cost = (axis.cost)(peer, *step, measure)
                    .with_context(|| format!("{} with {step} {}", peer.name, axis.over))?;
                rows.push(json!({
                    "server": peer.name, "kind": axis.operation, "over": axis.over, axis.over: step, "cpu_us": cost,
                }));
                costs.push(cost);
            }
            line(&mut table, peer.name, axis, &costs);
        }
    }
    Ok((rows, table))
}

fn line(table: &mut String, server: &str, axis: &Axis, costs: &[f64]) {
    let abbreviate = |step: &u32| match step {
        1_000_000.. => format!("{} M", step / 1_000_000),
        1_000.. => format!("{} k", step / 1_000),
        _ => step.to_string(),
    };
    let steps: Vec<String> = axis.steps.iter().map(abbreviate).collect();
    let cost_cells: Vec<String> = costs.iter().map(|cost| format!("{cost:.1}")).collect();
    let rise = rise(costs);
    let verdict = if rise <= MAX_RISE { "met" } else { "**not met**" };
    // Writing into a string cannot fail.
    let _ = writeln!(
        table,
        "| {server}: {} | {} {} | {} | {rise:.2} | {verdict} |",
        axis.operation,
        steps.join(", "),
        axis.over,
        cost_cells.join(", ")
    );
}

/// Returns the largest ratio of a later cost to an earlier one. A falling cost, as fixed overhead is amortized, gives 1.
fn rise(costs: &[f64]) -> f64 {
    let pairs = costs.iter().enumerate().flat_map(|(at, few)| costs[at..].iter().map(move |many| many / few));
    pairs.fold(1.0, f64::max)
}

/// Returns the median CPU time of all servers per operation of a workload.
fn cpu_us(servers: &Servers, measure: &Measure<'_>, work: &str, flags: &[&str]) -> anyhow::Result<f64> {
    let seconds = measure.seconds.to_string();
    let mut costs = Vec::new();
    rounds::make(&[work], measure.rounds.max(1), |work, _| {
        let flags = [&["--seconds", &seconds], flags].concat();
        let Some(row) = quiet_load(servers, work, &flags)? else { return Ok(Round::Disturbed) };
        costs.push(row["cpu_us"].as_f64().context("the report of load has no cpu_us")?);
        Ok(Round::Quiet)
    })?;
    median(costs).context("the machine was never quiet")
}

fn put_among_keys(peer: &Peer, keys: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    let servers = peer.start(1, measure.dir)?;
    let keys = keys.to_string();
    load(&servers, "fill", &["--keys", &keys])?;
    sleep(SETTLE_TIME);
    cpu_us(&servers, measure, "put", &["--keys", &keys])
}

fn lease_among_leases(peer: &Peer, leases: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    let servers = peer.start(1, measure.dir)?;
    load(&servers, "grant", &["--leases", &leases.to_string()])?;
    sleep(SETTLE_TIME);
    cpu_us(&servers, measure, "lease", &[])
}

/// Lowers the put rate as watchers are added, so that the event rate stays constant. With few watchers, the put rate is capped.
fn event_among_watchers(peer: &Peer, watchers: u32, measure: &Measure<'_>) -> anyhow::Result<f64> {
    const EVENTS_PER_SECOND: u32 = 10_000;
    const MAX_PUTS_PER_SECOND: u32 = 1_000;
    let servers = peer.start(1, measure.dir)?;
    let (rate, watchers) =
        ((EVENTS_PER_SECOND / watchers).min(MAX_PUTS_PER_SECOND).to_string(), watchers.to_string());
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
    fn only_a_rising_cost_misses_the_target() {
        let table = |costs: &[f64]| {
            let mut table = String::new();
            line(&mut table, "metastore", &AXES[0], costs);
            table
        };
        let met = "| metastore: a put | 10 k, 100 k, 1 M keys | 90.0, 30.0, 36.0 | 1.20 | met |\n";
        assert_eq!(table(&[90.0, 30.0, 36.0]), met);
        assert!(table(&[20.0, 25.0, 31.0]).ends_with("| 1.55 | **not met** |\n"));
    }
}
