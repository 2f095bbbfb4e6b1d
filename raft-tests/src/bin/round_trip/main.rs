//! Fills, describes or clears a running etcd or Metastore, for the migration test `cargo xtask conformance round-trip`.
//! That test moves etcd's data to Metastore and back through snapshots, and requires equal descriptions of all three.
//!
//! * `round_trip load ADDRESS CASE MIB` fills the empty store at ADDRESS (HOST:PORT). CASE names a data set of
//!   `load.rs`, such as `many-users`. MIB is the size of the data set `mixed` in MiB; the other data sets ignore it.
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
            load::load(&mut Client::connect(address).await?, data_set, size_mib.parse().context("MIB")?).await
        }
        ["describe", address] => describe::describe(&mut Client::connect(address).await?).await,
        ["clear", address] => load::clear(&mut Client::connect(address).await?).await,
        _ => bail!("usage: round_trip load ADDRESS CASE MIB | describe ADDRESS | clear ADDRESS"),
    }
}
