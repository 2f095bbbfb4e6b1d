//! Measures how the cost of an operation scales with the number of keys, leases, watchers and replicas. The cost is the servers'
//! CPU time, which depends little on other load on the machine. A `Peer` is a product under test, such as Metastore or etcd.

use std::{fmt::Write as _, path::Path, thread::sleep, time::Duration};

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{
    load,
    peers::Peer,
    quiet_load,
    report::median,
    rounds::{self, Round},
};
use crate::servers::Servers;

/// The target: from a smaller size to any larger one, the cost may rise by at most this factor.
const MAX_RISE: f64 = 1.5;

/// The time that a server gets for background work after it was filled.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// A quantity that grows, and the operation that is measured at each of its sizes.
struct Axis {
    /// What `sizes` counts, such as keys.
    unit: &'static str,
    operation: &'static str,
    sizes: &'static [u32],
    cost: fn(&Peer, u32, &Settings<'_>) -> anyhow::Result<f64>,
}

const AXES: [Axis; 4] = [
    Axis { unit: "keys", operation: "a put", sizes: &[10_000, 100_000, 1_000_000], cost: put_among_keys },
    Axis {
        unit: "leases",
        operation: "a lease granted, used and revoked",
        sizes: &[1_000, 10_000, 100_000],
        cost: lease_among_leases,
    },
    Axis {
        unit: "watchers",
        operation: "an event of one of them",
        sizes: &[1, 10, 100, 1_000, 10_000],
        cost: event_among_watchers,
    },
    Axis { unit: "replicas", operation: "a put, each replica", sizes: &[1, 3, 5], cost: put_per_replica },
];

pub(crate) struct Settings<'a> {
    /// The number of rounds, whose median is reported.
    pub rounds: usize,
    pub seconds: u32,
    pub dir: &'a Path,
}

/// Measures every axis on each product that can form a cluster. Returns the rows for a graph, and a Markdown table.
pub(crate) fn run(products: &[Peer], settings: &Settings<'_>) -> anyhow::Result<(Vec<Value>, String)> {
    let mut rows = Vec::new();
    let mut table = String::from("| | | server CPU, us | rises by | |\n|---|---|---|---|---|\n");
    for product in products.iter().filter(|product| product.supports_size(3)) {
        for axis in &AXES {
            let mut costs = Vec::new();
            for size in axis.sizes {
                eprintln!("{}: {size} {}", product.name, axis.unit);
                let cost = (axis.cost)(product, *size, settings)
                    .with_context(|| format!("{} with {size} {}", product.name, axis.unit))?;
                rows.push(json!({
                    "server": product.name, "kind": axis.operation, "over": axis.unit, axis.unit: size, "cpu_us": cost,
                }));
                costs.push(cost);
            }
            append_row(&mut table, product.name, axis, &costs);
        }
    }
    Ok((rows, table))
}

fn append_row(table: &mut String, server: &str, axis: &Axis, costs: &[f64]) {
    let abbreviate = |size: &u32| match size {
        1_000_000.. => format!("{} M", size / 1_000_000),
        1_000.. => format!("{} k", size / 1_000),
        _ => size.to_string(),
    };
    let Axis { operation, unit, .. } = axis;
    let sizes = axis.sizes.iter().map(abbreviate).collect::<Vec<_>>().join(", ");
    let cells = costs.iter().map(|cost| format!("{cost:.1}")).collect::<Vec<_>>().join(", ");
    let rise = rise(costs);
    let verdict = if rise <= MAX_RISE { "met" } else { "**not met**" };
    let _ = writeln!(table, "| {server}: {operation} | {sizes} {unit} | {cells} | {rise:.2} | {verdict} |");
}

/// Returns the largest ratio of a later cost to an earlier one. A falling cost, as fixed overhead is amortized, gives 1.
fn rise(costs: &[f64]) -> f64 {
    let rises_from = |first: usize| costs[first..].iter().map(move |later| later / costs[first]);
    (0..costs.len()).flat_map(rises_from).fold(1.0, f64::max)
}

/// Returns the median CPU time of all servers per operation. Rounds that other processes disturbed do not count.
fn cpu_us(servers: &Servers, settings: &Settings<'_>, workload: &str, flags: &[&str]) -> anyhow::Result<f64> {
    let seconds = settings.seconds.to_string();
    let mut costs = Vec::new();
    rounds::repeat(&[workload], settings.rounds.max(1), |workload, _| {
        let flags = [&["--seconds", &seconds], flags].concat();
        let Some(row) = quiet_load(servers, workload, &flags)? else { return Ok(Round::Disturbed) };
        costs.push(row["cpu_us"].as_f64().context("the report of load has no cpu_us")?);
        Ok(Round::Quiet)
    })?;
    median(costs).context("the machine was never quiet")
}

fn put_among_keys(product: &Peer, keys: u32, settings: &Settings<'_>) -> anyhow::Result<f64> {
    let servers = product.start(1, settings.dir)?;
    let keys = keys.to_string();
    load(&servers, "fill", &["--keys", &keys])?;
    sleep(SETTLE_TIME);
    cpu_us(&servers, settings, "put", &["--keys", &keys])
}

fn lease_among_leases(product: &Peer, leases: u32, settings: &Settings<'_>) -> anyhow::Result<f64> {
    let servers = product.start(1, settings.dir)?;
    load(&servers, "grant", &["--leases", &leases.to_string()])?;
    sleep(SETTLE_TIME);
    cpu_us(&servers, settings, "lease", &[])
}

/// Lowers the put rate as watchers are added, so that the event rate stays constant. With few watchers, the put rate is capped.
fn event_among_watchers(product: &Peer, watchers: u32, settings: &Settings<'_>) -> anyhow::Result<f64> {
    const EVENTS_PER_SECOND: u32 = 10_000;
    const MAX_PUTS_PER_SECOND: u32 = 1_000;
    let servers = product.start(1, settings.dir)?;
    let (rate, watchers) =
        ((EVENTS_PER_SECOND / watchers).min(MAX_PUTS_PER_SECOND).to_string(), watchers.to_string());
    cpu_us(&servers, settings, "watch", &["--rate", &rate, "--clients", &watchers, "--connections", "16"])
}

fn put_per_replica(product: &Peer, replicas: u32, settings: &Settings<'_>) -> anyhow::Result<f64> {
    let servers = product.start(replicas as usize, settings.dir)?;
    Ok(cpu_us(&servers, settings, "put", &[])? / f64::from(replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rising_cost_misses_the_target() {
        let table = |costs: &[f64]| {
            let mut table = String::new();
            append_row(&mut table, "metastore", &AXES[0], costs);
            table
        };
        let met = "| metastore: a put | 10 k, 100 k, 1 M keys | 90.0, 30.0, 36.0 | 1.20 | met |\n";
        assert_eq!(table(&[90.0, 30.0, 36.0]), met);
        assert!(table(&[20.0, 25.0, 31.0]).ends_with("| 1.55 | **not met** |\n"));
    }
}
