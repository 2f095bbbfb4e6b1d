//! Implements `metastored restore`, which creates a replica's data directory from a snapshot or from etcd's directory.
//!
//! The revision is bumped, because the source may lack writes whose revisions clients have seen. Only etcd's data without
//! Metastore's records may keep its revision and history: fencing depends on revisions that never decrease.
//!
//! The data directory may be a mount point or a symbolic link. `lost+found` and snapshot directories such as `.zfs` are
//! kept. If root restores, the files go to the directory's owner, or to its parent's. The new cluster has the feature
//! level of this binary.

mod decisions;
mod fencing;

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use replica::ReplicaOptions;
use replica::restore::{DEFAULT_BUMP, EtcdSource, EtcdState, RestoreError, Restored, restore};
use server_runtime::{BootArgs, ConfigError};

const EXAMPLE: &str = "Examples:
  metastored restore backup.snap --config conf/replica.toml      a native snapshot: on one host only
  metastored restore etcd.db --config conf/replica.toml          etcd's snapshot: on one host, or on all
  metastored restore /var/lib/etcd --config conf/replica.toml    the data directory of a stopped etcd

Then start the restored replicas, and start any others with empty data directories.";

/// Create a replica's data directory from a snapshot
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct RestoreArgs {
    /// Snapshot file from `metactl snapshot save` or `etcdctl snapshot save`, or the data directory of a stopped etcd
    file: PathBuf,
    /// Amount added to the snapshot's revision; the result must exceed every revision that clients have seen. 0 keeps
    /// the revision and the history of etcd's data, as etcdutl does: use it only if no client has written since
    #[arg(long, value_name = "REVISIONS", default_value_t = DEFAULT_BUMP, value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: i64,
    /// Accept a copy of etcd's member/snap/db, which has no checksum and may lack the latest writes
    #[arg(long)]
    skip_hash_check: bool,
    /// The --wal-dir of the etcd whose data directory is restored
    #[arg(long, value_name = "DIR")]
    etcd_wal_dir: Option<PathBuf>,
    /// In etcd's data, the keys under /node/, /icp/, /run/ and /job/ are another application's: do not freeze the cluster
    #[arg(long)]
    plain_keys: bool,
    /// The replica's configuration.
    #[command(flatten)]
    boot: BootArgs,
}

/// Restores the snapshot, and prints a summary and the next steps.
pub(crate) fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let Some(loaded) = args.boot.load::<ReplicaOptions>(|_| Ok(()))? else { return Ok(()) };
    let options = loaded.config;
    if args.etcd_wal_dir.is_some() && args.file.is_file() {
        return Err(ConfigError::invalid("--etcd-wal-dir", "applies only to etcd's data directory").into());
    }
    let source = EtcdSource::of(&args.file, args.etcd_wal_dir.as_deref(), args.skip_hash_check);
    let restored = match source {
        Some(source) => restore_etcd(args, &options, source),
        None => restore_native(args, &options),
    };
    let (restored, Remaining { frozen, decisions }) =
        restored.with_context(|| args.file.display().to_string())?;
    println!(
        "restored {} keys of revision {} to {}: cluster {:x} begins at revision {}",
        restored.summary.keys,
        restored.summary.revision,
        options.data_dir.display(),
        restored.cluster_id,
        restored.revision
    );
    if !restored.others.is_empty() {
        let or = if source.is_some() { " or after restoring the same data there" } else { "" };
        eprintln!("start this replica, and {} with empty data directories{or}", restored.others.join(", "));
    }
    decisions.iter().for_each(|decision| eprintln!("to decide: {decision}"));
    if frozen {
        eprintln!("the cluster is frozen: no dispatcher or node can register until metactl cluster unfreeze");
    }
    Ok(())
}

/// What a restore leaves to the operator.
struct Remaining {
    frozen: bool,
    decisions: Vec<&'static str>,
}

fn restore_native(args: &RestoreArgs, options: &ReplicaOptions) -> anyhow::Result<(Restored, Remaining)> {
    if args.bump_revision == 0 {
        bail!("--bump-revision 0 applies only to etcd's data: restore this file without the flag");
    }
    let (mut frozen, mut decisions) = (false, Vec::new());
    let restored = restore(options, &args.file, args.bump_revision, |beginning| {
        frozen =
            fencing::used_prefix(beginning).is_some() || (options.security.enable && beginning.has_users());
        decisions = decisions::of(beginning, options);
        if frozen { fencing::freeze_commands(beginning) } else { fencing::logout_commands(beginning) }
    });
    // `RestoreError` has no offset, so a second pass locates the damage.
    if let (Err(RestoreError::Snapshot(_)), Ok(file)) = (&restored, File::open(&args.file)) {
        etcd_api::snapshot::verify(&file, file.metadata()?.len())?;
    }
    Ok((restored?, Remaining { frozen, decisions }))
}

fn restore_etcd(
    args: &RestoreArgs,
    options: &ReplicaOptions,
    source: EtcdSource<'_>,
) -> anyhow::Result<(Restored, Remaining)> {
    let state = EtcdState::load(options, source)?;
    let mut warnings = state.warnings().to_vec();
    let used_prefix = fencing::used_prefix(&state.view());
    match (used_prefix, fencing::prefix_with_record(&state.view())) {
        (_, Some(prefix)) if args.plain_keys => {
            bail!("--plain-keys: the snapshot has Metastore's records under {prefix}; restore it without this flag")
        }
        (_, Some(prefix)) if args.bump_revision == 0 => bail!(
            "--bump-revision 0: the snapshot has Metastore's records under {prefix}; restore it without this flag"
        ),
        (Some(prefix), None) if args.bump_revision == 0 && !args.plain_keys => bail!(
            "--bump-revision 0: the keys under {prefix} are treated as Metastore's records; restore without this flag, \
             or add --plain-keys if they belong to another application"
        ),
        (Some(prefix), None) if !args.plain_keys => warnings.push(format!(
            "the keys under {prefix} are treated as Metastore's records, so the cluster is frozen and the leases of \
             keys under /node/ are revoked; if they belong to another application, restore again with --plain-keys"
        )),
        _ => {}
    }
    if matches!(source, EtcdSource::DataDir(..)) {
        warnings
            .push("a member's directory lacks the writes that its cluster accepted after it stopped".into());
    }
    let frozen = used_prefix.is_some() && !args.plain_keys;
    // Another application's keys say nothing about tokens or jobs.
    let decisions = if frozen { decisions::of(&state.view(), options) } else { Vec::new() };
    let restored = state.restore(args.bump_revision, |beginning| {
        if frozen { fencing::freeze_commands(beginning) } else { fencing::logout_commands(beginning) }
    })?;
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok((restored, Remaining { frozen, decisions }))
}
