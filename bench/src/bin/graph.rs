//! Draws what `cargo xtask bench` measured: each figure over the number of clients, or of what a row names as `over`, a line
//! a server.
//!
//!     graph target/bench/results.jsonl target/bench/graph.svg

use anyhow::{Context as _, Result, bail};
use raft_tests::graph::draw;
use raft_tests::graph::results::{FIGURES, panels};
use serde_json::Value;

fn main() -> Result<()> {
    let [from, to] =
        std::env::args().skip(1).collect::<Vec<_>>().try_into().ok().context("usage: graph FROM TO")?;
    let text = std::fs::read_to_string(&from).with_context(|| format!("reading {from}"))?;
    let rows = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let panels = panels(&rows);
    if panels.is_empty() {
        bail!("{from}: nothing was measured at two points");
    }
    std::fs::write(&to, draw(&panels, FIGURES.len())).with_context(|| format!("writing {to}"))
}
