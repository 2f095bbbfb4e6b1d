//! Fills, describes or clears a running etcd or Metastore, for the migration test `cargo xtask conformance round-trip`.
//! That test moves etcd's data to Metastore and back through snapshots. After each move, the description of the data
//! must be unchanged.
//!
//! * `round_trip load ADDRESS DATA_SET SIZE_MIB` fills the empty store at ADDRESS (HOST:PORT). `load.rs` defines the
//!   data sets, such as `many-users`. SIZE_MIB is the size of the data set `mixed`; the other data sets ignore it.
//! * `round_trip describe ADDRESS` prints the revisions, and checksums of the keys, events, leases, users and roles.
//! * `round_trip clear ADDRESS` deletes keys, leases and users in steps, so that etcd has to rebalance its B+trees.

mod client;
mod describe;
mod load;

use anyhow::{Context as _, Result, bail};

use client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["load", address, data_set, size_mib] => {
            let mut client = Client::connect(address).await?;
            load::load(&mut client, data_set, size_mib.parse().context("SIZE_MIB")?).await
        }
        ["describe", address] => describe::describe(&mut Client::connect(address).await?).await,
        ["clear", address] => load::clear(&mut Client::connect(address).await?).await,
        _ => bail!("usage: round_trip load ADDRESS DATA_SET SIZE_MIB | describe ADDRESS | clear ADDRESS"),
    }
}
