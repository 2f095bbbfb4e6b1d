//! Tests a rolling upgrade of three replicas, from the latest release to this version, while a client writes.
//!
//! Usage: `mixed OLD NEW DIR`. OLD and NEW are the directories with each version's binaries. DIR is emptied, and then
//! holds the data and logs. `cargo xtask conformance mixed` builds both versions and runs this test.
//!
//! After each replica's upgrade, all replicas must hold the same keys. The cluster's *feature level*, the version of
//! its formats and commands, must not rise until the last old replica is gone. If it rises then, the old version must
//! reject the newer data. No acknowledged write may be lost, and a lease that the client renews must survive.

mod replica;
mod store;
mod writer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kv_types::limits::FEATURE_LEVEL;

use replica::Replica;
use store::Store;
use writer::Writer;

const REPLICAS: usize = 3;
/// Longer than the 5 s between a leader's checks whether all members support a newer feature level.
const LEVEL_CHECK_WAIT: Duration = Duration::from_secs(7);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [old, new, dir] = arguments.as_slice() else { bail!("usage: mixed OLD NEW DIR") };
    if dir.exists() {
        std::fs::remove_dir_all(dir).with_context(|| format!("emptying {}", dir.display()))?;
    }
    let mut replicas = Replica::cluster(REPLICAS, dir)?;
    for replica in &mut replicas {
        replica.start(old)?;
    }
    let store = Store::new(&replicas)?;
    store.wait_until_all_serve(&mut replicas).await?;
    let writer = Writer::start(&store).await?;
    let mut written = store.check_consistency(&writer).await?;
    store.check_metactl(new)?; // The new CLI must work with old replicas.
    let old_level = store.highest_level_within(REPLICAS, Duration::from_secs(1)).await?;
    println!("{REPLICAS} old replicas: {written} keys, the same everywhere");

    for upgraded in 1..=REPLICAS {
        let replica = &mut replicas[upgraded - 1];
        replica.stop().await?;
        replica.start(new)?;
        store.wait_until_all_serve(&mut replicas).await?;
        let key_count = store.check_consistency(&writer).await?;
        ensure!(key_count > written, "nothing was written while replica {upgraded} was replaced");
        written = key_count;
        println!("{upgraded} of {REPLICAS} replaced: {written} keys, the same everywhere");
        if upgraded < REPLICAS {
            // Only an upgraded leader could raise the feature level too early, so make one the leader.
            store.move_leader(0).await?; // Replica 0 is upgraded first.
            let level = store.highest_level_within(upgraded, LEVEL_CHECK_WAIT).await?;
            ensure!(level == old_level, "feature level {level} with {} old replicas", REPLICAS - upgraded);
            let binaries = |replica| if replica < upgraded { new } else { old }.as_path();
            rotate_and_kill_leaders(&store, &mut replicas, &writer, binaries).await?;
        }
    }
    store.wait_for_level(FEATURE_LEVEL).await?;
    store.check_metactl(old)?; // The old CLI must work with new replicas.
    println!("feature level {FEATURE_LEVEL}, now that all are new");

    if old_level < FEATURE_LEVEL {
        let last_replica = &mut replicas[REPLICAS - 1];
        last_replica.stop().await?;
        let output = last_replica.expect_data_rejected(old, old_level).await?;
        println!("the old version rejects the newer data: {output}");
        last_replica.start(new)?;
        store.wait_until_all_serve(&mut replicas).await?;
    }
    store.check_consistency(&writer).await?;
    let written = writer.stop(&store).await?;
    println!("{written} writes acknowledged, none lost");
    for replica in &mut replicas {
        replica.stop().await?;
    }
    Ok(())
}

/// Makes each replica the leader in turn, kills it, and restarts it once it is so far behind that it needs a checkpoint
/// (Raft snapshot). Elections, leadership transfers and checkpoint transfers thus all occur between the two versions.
async fn rotate_and_kill_leaders<'a>(
    store: &Store,
    replicas: &mut [Replica],
    writer: &Writer,
    binaries: impl Fn(usize) -> &'a Path,
) -> anyhow::Result<()> {
    writer.allow_retries(true);
    for replica in 0..REPLICAS {
        store.move_leader(replica).await?;
        replicas[replica].kill()?;
        writer.next_acknowledged().await?;
        store.fill_log((replica + 1) % REPLICAS).await?;
        replicas[replica].start(binaries(replica))?;
        store.wait_until_all_serve(replicas).await?;
        store.check_consistency(writer).await?;
    }
    writer.allow_retries(false);
    println!("each replica was made leader, killed and restarted");
    Ok(())
}
