//! Plots the results of `cargo xtask bench`, with one line per server under test. The x axis is the number of clients,
//! unless a row's `over` field names another field. For the results of `--slow`, which have a `gap_ms` field, the x axis is
//! the duration of a disk sync.
//!
//!     graph target/bench/results.jsonl target/bench/graph.svg

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use raft_tests::graph::results::{METRICS, panels};
use raft_tests::graph::{Panel, draw};
use serde_json::Value;

fn main() -> Result<()> {
    let [input, output] =
        std::env::args().skip(1).collect::<Vec<_>>().try_into().ok().context("usage: graph FROM TO")?;
    let text = std::fs::read_to_string(&input).with_context(|| format!("reading {input}"))?;
    let rows = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let panels =
        if rows.iter().any(|row| row["gap_ms"].is_u64()) { gap_panels(&rows) } else { panels(&rows) };
    if panels.is_empty() {
        bail!("{input}: nothing was measured at two points");
    }
    std::fs::write(&output, draw(&panels, METRICS.len())).with_context(|| format!("writing {output}"))
}

/// Plots the median *gap*, the time without writes after the loss of the leader, with one panel for each kind of fault (the
/// field `leader`) and round-trip time. The x axis lists the sync durations at equal distances, not to scale.
fn gap_panels(rows: &[Value]) -> Vec<Panel> {
    let number = |row: &Value, field: &str| row[field].as_u64().unwrap_or_default();
    let sync_durations: BTreeSet<u64> = rows.iter().map(|row| number(row, "sync_ms")).collect();
    let labels: Vec<String> = sync_durations.iter().map(u64::to_string).collect();
    let mut groups: BTreeMap<_, BTreeMap<&str, Vec<&Value>>> = BTreeMap::new();
    for row in rows {
        let text = |field: &str| row[field].as_str().unwrap_or_default();
        let servers = groups.entry((text("leader"), number(row, "rtt_ms"))).or_default();
        servers.entry(text("server")).or_default().push(row);
    }
    let curve = |trials: &[&Value]| -> Vec<(f64, f64)> {
        let median = |(sync_ms, position): (&u64, u32)| {
            let at_sync = trials.iter().filter(|row| number(row, "sync_ms") == *sync_ms);
            let mut gaps: Vec<u64> = at_sync.map(|row| number(row, "gap_ms")).collect();
            gaps.sort_unstable();
            Some((f64::from(position), *gaps.get(gaps.len() / 2)? as f64 / 1000.0))
        };
        sync_durations.iter().zip(0..).filter_map(median).collect()
    };
    let panels = groups.into_iter().map(|((fault, rtt), servers)| Panel {
        title: format!("{fault} leader, round trip {rtt} ms: gap in writes, s"),
        x_label: format!("syncs of {} ms", labels.join(", ")),
        lines: servers.into_iter().map(|(server, trials)| (server.to_owned(), curve(&trials))).collect(),
    });
    panels.collect()
}
