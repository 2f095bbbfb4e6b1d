//! The client of `cargo xtask conformance round-trip`. It works on etcd and on Metastore alike.
//!
//! * `round_trip load ADDRESS CASE MIB` fills an empty store.
//! * `round_trip describe ADDRESS` prints everything that a move must preserve, with checksums for the bulk.
//! * `round_trip clear ADDRESS` deletes the keys, leases and users step by step, so that etcd rebalances its trees.

mod client;
mod describe;
mod load;

use anyhow::{Context as _, Result, bail};

use client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["load", address, case, mib] => {
            load::load(&mut Client::connect(address).await?, case, mib.parse().context("MIB")?).await
        }
        ["describe", address] => describe::describe(&mut Client::connect(address).await?).await,
        ["clear", address] => load::clear(&mut Client::connect(address).await?).await,
        _ => bail!("usage: round_trip load ADDRESS CASE MIB | describe ADDRESS | clear ADDRESS"),
    }
}
