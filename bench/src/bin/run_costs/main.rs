//! Measures the overhead of *runs* (job submissions) and their jobs on real clusters, mostly against a baseline.
//!
//!     run_costs [posts] [blocked] [many] [split] [failover]      (all of them by default)
//!
//! All parts need an idle machine. `blocked` and `failover` also need a JDK of 14 or newer.
//! Run with `cargo run --release -p bench --bin run_costs`.

mod blocked; // The REST server's latency while the main() methods of jobs block.
mod failover; // From SIGKILL of a server until another has its work.
mod many; // The latency of queries among 10,000 runs.
mod posts; // The latency of a submission.
mod split; // Resource usage with jobs on the dispatcher, and on a separate node.
mod trial; // Builds the Java program that the jobs run.

use anyhow::{Result, bail};

#[tokio::main]
async fn main() -> Result<()> {
    let parts = ["posts", "blocked", "many", "split", "failover"];
    let mut selected: Vec<String> = std::env::args().skip(1).collect();
    if selected.is_empty() {
        selected = parts.map(str::to_owned).to_vec();
    }
    if let Some(unknown) = selected.iter().find(|part| !parts.contains(&part.as_str())) {
        bail!("{unknown:?} is not measured here; there are {}", parts.join(", "));
    }
    for part in &selected {
        println!("== {part}");
        match part.as_str() {
            "posts" => posts::measure().await?,
            "blocked" => blocked::measure().await?,
            "many" => many::measure().await?,
            "failover" => failover::measure().await?,
            _ => split::measure().await?,
        }
    }
    Ok(())
}
