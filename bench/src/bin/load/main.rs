//! A load on any server that speaks etcd's v3 API, and what it costs the server.
//!
//!     load put --endpoints 127.0.0.1:2379 --clients 64 --pids $(pidof metastored)
//!
//! `cargo xtask bench` runs it on this store and on its peers. Run with `cargo run --release -p bench --bin load -- --help`.

mod beside;
mod client;
mod fill;
mod idle_watches;
mod leases;
mod measured;
mod options;
mod requests;
mod watch;

use std::sync::Arc;

use anyhow::Result;
use clap::Parser as _;

use measured::{Done, Look, told};
use options::{Options, Work};

/// A lease that outlives every measurement.
const LONG_SECONDS: u32 = 24 * 60 * 60;

#[tokio::main]
async fn main() -> Result<()> {
    let options = Arc::new(Options::parse());
    let clients = client::connect(&options).await?;
    let row = match options.work {
        Work::Fill => {
            let before = Look::now(&options.pids);
            fill::run(&options, &clients).await?;
            let mut row = told(&options, &Done::default(), &before, &Look::now(&options.pids));
            row["operations"] = options.keys.into();
            row
        }
        Work::Grant => {
            let before = Look::now(&options.pids);
            leases::grant(&options, &clients, LONG_SECONDS).await?;
            told(&options, &Done::default(), &before, &Look::now(&options.pids))
        }
        Work::Watch => watch::run(&options, &clients).await?,
        Work::IdleWatches => idle_watches::run(&options).await?,
        Work::Get | Work::SerializableGet | Work::Range => {
            if !options.filled {
                fill::run(&options, &clients).await?;
            }
            requests::run(&options, &clients).await?
        }
        Work::Put | Work::Txn | Work::Lease => requests::run(&options, &clients).await?,
    };
    println!("{row}");
    Ok(())
}
