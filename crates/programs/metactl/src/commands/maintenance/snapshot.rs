//! Implements `metactl snapshot`: saves, verifies and restores snapshots of the store.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::snapshot::{FORMAT_HEADER, Summary};
use serde_json::json;
use tonic::metadata::MetadataValue;

use crate::{
    cli::Globals,
    exit::{CommandResult, Failure},
    private, show,
    store::Store,
};

const EXAMPLES: &str = "Examples:
  metactl snapshot save backup.snap
  metactl snapshot save --format etcd etcd.db
  metactl snapshot status backup.snap
  metactl snapshot restore backup.snap --config conf/replica.toml

Restore on one replica's host, and start the other replicas with empty data directories.
A snapshot contains no package files: metactl backup saves the store together with them.";

/// Maximum wait for the next chunk. It is long, because a replica measures its whole state before the first one.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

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

/// The format of a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Metastore's own format
    Native,
    /// etcd's format, which etcdutl can also restore
    Etcd,
}

impl Format {
    fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Etcd => "etcd",
        }
    }

    /// Checks the first chunk of a snapshot, because etcd ignores the requested format.
    fn check(self, endpoint: &str, first_chunk: &[u8]) -> Result<(), Failure> {
        if matches!(self, Self::Etcd) || first_chunk.starts_with(b"metastore snapshot") {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{endpoint} did not send a native snapshot: if it is etcd, use snapshot save --format etcd"
        )))
    }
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

/// The flags that are passed to `metastored restore`.
#[derive(Debug, Args)]
pub(crate) struct ReplicaFlags {
    /// Config file of the replica.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a key of the replica's config. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Amount to add to the snapshot's revision, so that it exceeds any that clients have seen. 0 keeps the revision
    /// and the history of etcd's data [default: 1000000000]
    #[arg(long, value_name = "REVISIONS")]
    bump_revision: Option<i64>,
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

/// A snapshot that is being received. It shows its progress on a terminal.
pub(crate) struct Download<'a> {
    store: &'a Store,
    format: Option<Format>,
    stream: tonic::Streaming<pb::SnapshotResponse>,
    received: u64,
    /// The size of a native snapshot, known from its first chunk on.
    pub size: u64,
    progress: show::Progress,
}

impl<'a> Download<'a> {
    /// Requests a snapshot. Without a `format`, it asks for the native one and accepts either.
    pub(crate) async fn start(store: &'a Store, format: Option<Format>) -> Result<Self, Failure> {
        let mut request = tonic::Request::new(pb::SnapshotRequest {});
        let asked = MetadataValue::from_static(format.unwrap_or(Format::Native).name());
        request.metadata_mut().insert(FORMAT_HEADER, asked);
        let stream = store.call("", store.snapshots().snapshot(request)).await?;
        Ok(Self { store, format, stream, received: 0, size: 0, progress: show::Progress::new() })
    }

    /// Returns the next chunk, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let (store, next) = (self.store, tokio::time::timeout(STALL_TIMEOUT, self.stream.message()).await);
        let stalled = |_| {
            Failure::unavailable(format!(
                "{}: no snapshot data received for {STALL_TIMEOUT:?}",
                store.endpoint
            ))
        };
        let Some(part) = next.map_err(stalled)?.map_err(|status| store.failure(&status, ""))? else {
            return Ok(None);
        };
        if let Some(format) = self.format.take() {
            format.check(&store.endpoint, &part.blob)?;
        }
        self.received += part.blob.len() as u64;
        self.size = self.received.saturating_add(part.remaining_bytes);
        self.progress.bytes("saving", self.received, self.size);
        Ok(Some(part.blob))
    }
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
        Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(crate::exit::FAILED))
    }
}

impl ReplicaFlags {
    /// True if a config file or a key is given.
    pub(crate) fn names_a_replica(&self) -> bool {
        self.config.is_some() || !self.sets.is_empty()
    }

    /// The replica's config file, if one is given.
    pub(crate) fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// Builds the `metastored restore` command for a snapshot file, and executes it with `run`.
    pub(crate) fn restore<T>(
        &self,
        file: &Path,
        run: impl FnOnce(&mut Command) -> std::io::Result<T>,
    ) -> Result<T, Failure> {
        let program = metastored();
        let mut command = Command::new(&program);
        command.arg("restore").arg(file);
        if let Some(config) = &self.config {
            command.arg("--config").arg(config);
        }
        for set in &self.sets {
            command.args(["--set", set]);
        }
        if let Some(revisions) = self.bump_revision {
            command.args(["--bump-revision", &revisions.to_string()]);
        }
        run(&mut command).map_err(|error| {
            Failure::failed(format!(
                "failed to run {}: {error}; restore the snapshot on a replica's host, where metastored is installed",
                program.display()
            ))
        })
    }
}

/// Returns the `metastored` next to this program, or else the one in `PATH`.
pub(crate) fn metastored() -> PathBuf {
    let name = format!("metastored{}", std::env::consts::EXE_SUFFIX);
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(&name));
    beside.filter(|path| path.exists()).unwrap_or_else(|| name.into())
}
