//! Implements `metastored restore`, which creates a replica's data directory from a snapshot.
//!
//! If the snapshot has nodes, packages, runs or jobs, the new cluster starts frozen, as those records may be stale.
//! The leases of its node registrations are revoked. A process that outlived the old cluster must therefore register
//! again, and cannot do so until the cluster is unfrozen.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use clap::Args;
use meta_client::{TypedKey as _, to_bytes};
use meta_replica::ReplicaOptions;
use meta_replica::restore::{Beginning, DEFAULT_BUMP, restore};
use meta_types::{Command, PutRequest};
use process_kit::BootArgs;
use records::keys::{FrozenKey, JobKey, NodeKey, RunKey, UnitKey};
use records::record::Frozen;

const EXAMPLE: &str = "Example, on one of three hosts:
  metastored restore backup.snap --config conf/replica.toml
  then start this replica, and start the other two with empty data directories";

/// Create a replica's data directory from a snapshot
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub struct RestoreArgs {
    /// Snapshot file, as written by `metactl snapshot save` or `etcdctl snapshot save`
    file: PathBuf,
    /// Amount added to the snapshot's revision; the result must exceed every revision that clients have seen
    #[arg(
        long,
        value_name = "REVISIONS",
        default_value_t = DEFAULT_BUMP,
        value_parser = clap::value_parser!(i64).range(1..)
    )]
    bump_revision: i64,
    /// The replica's configuration.
    #[command(flatten)]
    boot: BootArgs,
}

/// Restores the snapshot, and prints a summary and the next steps.
pub fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let Some(loaded) = args.boot.load::<ReplicaOptions>(|_| Ok(()))? else { return Ok(()) };
    let options = loaded.config;
    let mut frozen = false;
    let restored = restore(&options, &args.file, args.bump_revision, |beginning| {
        let first = freeze_commands(beginning);
        frozen = !first.is_empty();
        first
    });
    let restored = restored.with_context(|| args.file.display().to_string())?;
    println!(
        "restored {} keys of revision {} to {}: cluster {:x} begins at revision {}",
        restored.summary.keys,
        restored.summary.revision,
        options.data_dir.display(),
        restored.cluster_id,
        restored.revision
    );
    if !restored.others.is_empty() {
        eprintln!("start this replica, and {} with empty data directories", restored.others.join(", "));
    }
    if frozen {
        eprintln!(
            "the cluster is frozen: no dispatcher or JobMaster process can register until metactl cluster unfreeze"
        );
    }
    Ok(())
}

/// Returns the commands that freeze the new cluster, or none if the snapshot has no nodes, packages, runs or jobs.
fn freeze_commands(beginning: &Beginning<'_>) -> Vec<Command> {
    let prefixes = [NodeKey::PREFIX, UnitKey::PREFIX, RunKey::PREFIX, JobKey::PREFIX];
    if !prefixes.into_iter().any(|prefix| beginning.has(prefix)) {
        return Vec::new();
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let frozen = Frozen {
        since_ms: since.as_millis() as u64,
        snapshot_revision: beginning.snapshot_revision,
        extra: Default::default(),
    };
    let key = FrozenKey::new(&format!("{:x}", beginning.cluster_id)).encode();
    let marker = PutRequest { key: key.into(), value: to_bytes(&frozen), ..PutRequest::default() };
    let registrations =
        beginning.leases_of(NodeKey::PREFIX).into_iter().map(|id| Command::LeaseRevoke { id });
    std::iter::once(Command::Put(marker)).chain(registrations).collect()
}
