//! Defines the files of one backup, and its index.
//!
//! ```text
//! backup.json          the index: origin, snapshot summary and packages
//! backup.json.b3       BLAKE3 of the index, as `b3sum` prints it
//! store.snap           the snapshot, which ends in its own checksum
//! manifests/DIGEST     a package's file list, named by its digest
//! files/HASH           a package file, named by its BLAKE3 hash
//! ```
//! That is version 1. Version 2 adds two options:
//!
//! - *Encrypted*: every file but the index is an age file with the suffix `.age`. The list of packages moves from the
//!   index to `packages.json.age`, and the names in `manifests` and `files` are keyed hashes.
//! - *Shared*, in a bucket: `manifests` and `files` are in `metastore-packages` beside the backups, and `shared.txt`
//!   lists those that this backup needs.
//!
//! Every path within a backup is a constant or a parsed digest, and symbolic links are rejected, so a backup cannot
//! name a file outside itself. The paths within packages are validated when a manifest is parsed.

use ctl_client::{cli::Globals, exit::Failure, show};
use etcd_api::snapshot::Summary;
use package_files::{Digest, check_id};
use records::PackageId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    storage::{Location, at, failure},
    upgrade,
};

pub(crate) const INDEX: &str = "backup.json";
pub(crate) const INDEX_CHECKSUM: &str = "backup.json.b3";
pub(crate) const SNAPSHOT: &str = "store.snap";
pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const FILES: &str = "files";
pub(crate) const PACKAGE_LIST: &str = "packages.json";
pub(crate) const SHARED_LIST: &str = "shared.txt";
/// The sibling of shared backups that holds their `manifests` and `files`.
pub(crate) const SHARED: &str = "metastore-packages";
pub(crate) const ENCRYPTED: &str = ".age";

const FORMAT: &str = "metastore backup";
const NEWEST_VERSION: u32 = 2;
/// Maximum size of the index and of the list of packages, which is enough for about 250,000 packages.
pub(crate) const MAX_INDEX_BYTES: usize = 64 * 1024 * 1024;

/// True for the name of something at the top level of a backup.
pub(crate) fn is_part(name: &str) -> bool {
    [INDEX, INDEX_CHECKSUM, SNAPSHOT, MANIFESTS, FILES, SHARED_LIST].contains(&name)
        || name.strip_suffix(ENCRYPTED).is_some_and(|plain| [SNAPSHOT, PACKAGE_LIST].contains(&plain))
}

/// Returns the path of the manifest or file with a digest. `name_key` is that of an encrypted backup.
pub(crate) fn blob_path(directory: &str, digest: &Digest, name_key: Option<&Digest>) -> String {
    match name_key {
        Some(key) => format!("{directory}/{}{ENCRYPTED}", blake3::keyed_hash(&key.0, &digest.0)),
        None => format!("{directory}/{digest}"),
    }
}

/// True for a path that [`blob_path`] can return.
pub(crate) fn is_blob_path(path: &str) -> bool {
    path.split_once('/').is_some_and(|(directory, name)| {
        let digest = name.strip_suffix(ENCRYPTED).unwrap_or(name);
        [MANIFESTS, FILES].contains(&directory) && digest.parse::<Digest>().is_ok()
    })
}

/// The fields that every version of the index has.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: String,
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// The content of `backup.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Index {
    /// When the snapshot was requested, in Unix milliseconds. The clock may have been wrong, so this gives no order.
    pub created_ms: u64,
    /// One more than the highest number among the backups that the location had.
    pub(crate) sequence: u64,
    /// Backups that the location had before the snapshot was requested: the newest of this cluster, and the unreadable ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) follows: Vec<String>,
    /// True if `backup schedule` wrote it. Retention deletes no other backup.
    pub(crate) scheduled: bool,
    /// The snapshot's summary, which ties the index to that snapshot.
    pub store: Summary,
    pub(crate) snapshot_bytes: u64,
    /// The total size of the distinct package files.
    pub(crate) package_bytes: u64,
    pub(crate) packages: Vec<PackageEntry>,
    /// The packages that `--allow-missing-packages` left out.
    pub missing: Vec<Missing>,
    /// Set in an encrypted backup, whose stored index has empty `packages` and `missing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encrypted: Option<Encrypted>,
    /// The hash of `shared.txt`, in a shared backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared: Option<Digest>,
}

/// What the index of an encrypted backup shows of its packages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Encrypted {
    pub packages: usize,
    pub missing: usize,
    /// The hash of the decrypted [`PackageList`], which ties it to this index.
    pub package_list: Digest,
}

/// The content of `packages.json.age`.
#[derive(Serialize, Deserialize)]
pub(crate) struct PackageList {
    /// The key of the hash that names manifests and files.
    pub name_key: Digest,
    pub packages: Vec<PackageEntry>,
    pub missing: Vec<Missing>,
}

/// A package whose files are in the backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PackageEntry {
    #[serde(flatten)]
    pub id: PackageId,
    /// The operation id in the package's record. Nodes accept a copy only under this id.
    pub op: String,
    pub manifest: Digest,
}

/// A package that the snapshot names, but whose files are not in the backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Missing {
    /// The package's `NAME:VERSION`.
    pub package: String,
    pub(crate) reason: String,
}

impl Index {
    /// Reads and validates the index of a backup.
    pub(crate) fn read(backup: &Location) -> Result<Self, Failure> {
        let path = backup.join(INDEX);
        let bytes = path.read(MAX_INDEX_BYTES)?;
        let damaged = |error| failure(&path, format!("damaged, or not a Metastore backup: {error}"));
        let Envelope { format, version, content: () } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if format != FORMAT {
            return Err(failure(&path, format!("not a Metastore backup: its format is {format:?}")));
        }
        if !(1..=NEWEST_VERSION).contains(&version) {
            let text = format!("format version {version} is not supported: use the metactl that wrote it");
            return Err(failure(&path, text));
        }
        let checksum = checksum_line(&bytes);
        if backup.join(INDEX_CHECKSUM).read(checksum.len())? != checksum.as_bytes() {
            return Err(failure(
                &path,
                format!("damaged: it does not match the checksum in {INDEX_CHECKSUM}"),
            ));
        }
        let index: Self = upgrade::decode_index(&bytes).map_err(damaged)?;
        index.check_names(&path)?;
        Ok(index)
    }

    /// Validates the names that become directories in a work directory. They were read from `path`.
    pub(crate) fn check_names(&self, path: &Location) -> Result<(), Failure> {
        for PackageEntry { id, op, .. } in &self.packages {
            let checked = [&id.name, &id.version, op].into_iter().try_for_each(|name| check_id(name));
            checked.map_err(|error| failure(path, format!("invalid package: {error}")))?;
        }
        Ok(())
    }

    /// Durably writes the checksum, and then the index, whose presence marks the backup as complete.
    pub(crate) fn write(&self, backup: &Location) -> Result<(), Failure> {
        let path = backup.join(INDEX);
        let bytes = self.encode(&path)?;
        backup.join(INDEX_CHECKSUM).write(checksum_line(&bytes).as_bytes())?;
        path.write(&bytes)
    }

    /// Returns the content of `backup.json`. Errors name `path`.
    pub(crate) fn encode(&self, path: &Location) -> Result<Vec<u8>, Failure> {
        // An index has the lowest version that can describe its backup.
        let version = if self.encrypted.is_some() || self.shared.is_some() { NEWEST_VERSION } else { 1 };
        let envelope = Envelope { format: FORMAT.to_owned(), version, content: self };
        let mut bytes = serde_json::to_vec_pretty(&envelope).map_err(at(path))?;
        bytes.push(b'\n');
        if bytes.len() > MAX_INDEX_BYTES {
            return Err(failure(
                path,
                format!("too many packages: the index exceeds {MAX_INDEX_BYTES} bytes"),
            ));
        }
        Ok(bytes)
    }

    /// Returns the number of packages, which is known without an identity.
    pub(crate) fn package_count(&self) -> usize {
        self.encrypted.as_ref().map_or(self.packages.len(), |encrypted| encrypted.packages)
    }

    /// Returns the number of missing packages, which is known without an identity.
    pub(crate) fn missing_count(&self) -> usize {
        self.encrypted.as_ref().map_or(self.missing.len(), |encrypted| encrypted.missing)
    }

    /// Describes the backup for `-o json`.
    pub(crate) fn to_json(&self, backup: &Location) -> Value {
        json!({
            "backup": backup.to_string(),
            "created": show::time(self.created_ms),
            "scheduled": self.scheduled,
            "cluster_id": self.store.cluster_id,
            "revision": self.store.revision,
            "keys": self.store.keys,
            "snapshot_bytes": self.snapshot_bytes,
            "packages": self.package_count(),
            "package_bytes": self.package_bytes,
            "missing": self.missing,
            "missing_count": self.missing_count(),
            "encrypted": self.encrypted.is_some(),
        })
    }

    /// Prints one line about the backup, and a warning for each missing package.
    pub(crate) fn print(&self, globals: &Globals, backup: &Location, outcome: &str) -> Result<(), Failure> {
        for Missing { package, reason } in &self.missing {
            eprintln!(
                "{}",
                show::one_line(&format!("warning: the backup lacks package {package}: {reason}"))
            );
        }
        if globals.json() {
            return Ok(show::json_line(&self.to_json(backup))?);
        }
        Ok(show::line(format_args!(
            "{backup} {outcome}: revision {}, {} keys, {} packages, {}",
            self.store.revision,
            self.store.keys,
            self.packages.len(),
            show::size(self.snapshot_bytes.saturating_add(self.package_bytes))
        ))?)
    }
}

/// The content of `backup.json.b3`.
pub(crate) fn checksum_line(index: &[u8]) -> String {
    format!("{}  {INDEX}\n", Digest::of(index))
}
