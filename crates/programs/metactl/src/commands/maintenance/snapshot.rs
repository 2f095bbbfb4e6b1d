//! Implements `metactl snapshot`: saves, verifies and restores snapshots of the store.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
    local::{metastored::ReplicaFlags, private},
    show,
    store::{
        Store,
        snapshot::{Download, Format},
    },
};
use etcd_api::snapshot::Summary;
use serde_json::json;

const EXAMPLES: &str = "Examples:
  metactl snapshot save backup.snap
  metactl snapshot save --format etcd etcd.db
  metactl snapshot status backup.snap
  metactl snapshot restore backup.snap --config conf/replica.toml

Restore on one replica's host, and start the other replicas with empty data directories.
A snapshot contains no package files: metactl backup saves the store together with them.";

/// Save, verify and restore snapshots of the store.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Snapshot {
    /// Save a consistent snapshot to a file while the store keeps serving.
    Save {
        /// File to write, with mode 0600. It appears only once the snapshot is complete and verified.
        file: PathBuf,
        /// File format [default: native, or etcd if the server is etcd]
        #[arg(long)]
        format: Option<Format>,
    },
    /// Verify a snapshot file, and show its revision, key count and origin.
    Status {
        /// Snapshot file.
        file: PathBuf,
    },
    /// Restore a snapshot into a replica's data directory, as a new cluster. Runs `metastored restore`.
    Restore(Restore),
}

/// The flags of `snapshot restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Snapshot file in either format, or the data directory of a stopped etcd.
    file: PathBuf,
    #[command(flatten)]
    replica: ReplicaFlags,
    /// Accept a copy of etcd's member/snap/db, which has no checksum and may lack the latest writes.
    #[arg(long)]
    skip_hash_check: bool,
    /// The --wal-dir of the etcd whose data directory is restored.
    #[arg(long, value_name = "DIR")]
    etcd_wal_dir: Option<PathBuf>,
    /// In etcd's data, the keys under /node/, /icp/, /run/ and /job/ are another application's: do not freeze the cluster.
    #[arg(long)]
    plain_keys: bool,
}

impl Snapshot {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Save { file, format } => save(globals, &file, format).await,
            Self::Status { file } => print(globals, &file, &read(&file)?),
            Self::Restore(restore) => restore.run(),
        }
    }
}

async fn save(globals: &Globals, file: &Path, format: Option<Format>) -> CommandResult {
    let store = Store::connect(globals).await?;
    let mut unfinished = file.as_os_str().to_owned();
    unfinished.push(".part");
    let unfinished = PathBuf::from(unfinished);
    let failed = |error: std::io::Error| Failure::of_file(&unfinished, error);
    let mut out = private::create_file(&unfinished).map_err(failed)?;
    let received = receive(&store, format, &mut out, &unfinished).await;
    if let Err(failure) = received.and_then(|()| out.sync_all().map_err(failed)) {
        // Remove the partial file. A failure to do so matters less than the original error.
        let _ = std::fs::remove_file(&unfinished);
        return Err(failure);
    }
    let summary = read(&unfinished)?;
    std::fs::rename(&unfinished, file).map_err(failed)?;
    print(globals, file, &summary)
}

/// Streams the snapshot into `out`, which is the file `path`.
async fn receive(store: &Store, format: Option<Format>, out: &mut File, path: &Path) -> Result<(), Failure> {
    let mut download = Download::start(store, format).await?;
    while let Some(chunk) = download.next().await? {
        out.write_all(&chunk).map_err(|error| Failure::of_file(path, error))?;
    }
    Ok(())
}

/// Verifies a snapshot file of either format, and returns its summary. etcd's format names no cluster or member.
fn read(file: &Path) -> Result<Summary, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::of_file(file, error);
    if !etcd_snapshot::is_etcd(file) {
        let opened = File::open(file).map_err(|error| failed(&error))?;
        let length = opened.metadata().map_err(|error| failed(&error))?.len();
        return etcd_api::snapshot::verify(opened, length).map_err(|error| failed(&error));
    }
    let status = etcd_snapshot::status(file).map_err(|error| failed(&error))?;
    Ok(Summary {
        revision: status.header.revision,
        compact_revision: status.header.compact_revision,
        keys: status.keys,
        leases: status.leases,
        live_bytes: status.live_bytes,
        index: status.header.index,
        version: status
            .storage_version
            .map_or_else(|| "etcd".to_owned(), |version| format!("etcd {version}")),
        ..Summary::default()
    })
}

fn print(globals: &Globals, file: &Path, summary: &Summary) -> CommandResult {
    let bytes = std::fs::metadata(file)?.len();
    let mut object = json!(summary);
    object["bytes"] = json!(bytes);
    let row = vec![
        file.display().to_string(),
        summary.revision.to_string(),
        summary.keys.to_string(),
        bytes.to_string(),
        summary.cluster_name.clone(),
        summary.member.clone(),
        summary.version.clone(),
    ];
    let columns = ["file", "revision", "keys", "bytes", "cluster", "member", "version"];
    show::rows(globals, &object, &columns, &[row])
}

impl Restore {
    fn run(&self) -> CommandResult {
        let status = self.replica.restore(&self.file, |command| {
            command.args(self.skip_hash_check.then_some("--skip-hash-check"));
            command.args(self.plain_keys.then_some("--plain-keys"));
            if let Some(dir) = &self.etcd_wal_dir {
                command.arg("--etcd-wal-dir").arg(dir);
            }
            command.status()
        })?;
        // `metastored` has already printed any error.
        Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(ctl_client::exit::FAILED))
    }
}
