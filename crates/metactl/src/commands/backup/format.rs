//! Defines the files of one backup, and verifies them.
//!
//! ```text
//! backup.json          the index: origin, snapshot summary and packages
//! backup.json.b3       BLAKE3 of the index, as `b3sum` prints it
//! store.snap           the snapshot, which ends in its own checksum
//! manifests/DIGEST     a package's file list, named by its digest
//! files/HASH           a package file, named by its BLAKE3 hash
//! ```
//! Every path within a backup is a constant or a parsed digest, and symbolic links are rejected, so a backup cannot
//! name a file outside itself. The paths within packages are validated when a manifest is parsed.

use std::{
    collections::HashSet,
    fmt::Display,
    fs::{DirBuilder, File},
    io::{Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use icp_store::{Digest, FileEntry, Manifest, check_id, limits::MAX_MANIFEST_BYTES};
use meta_api::snapshot::Summary;
use records::UnitId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{cli::Globals, commands::snapshot, exit::Failure, show};

pub const INDEX: &str = "backup.json";
const INDEX_CHECKSUM: &str = "backup.json.b3";
pub const SNAPSHOT: &str = "store.snap";
pub const MANIFESTS: &str = "manifests";
pub const FILES: &str = "files";
/// Everything at the top level of a backup.
pub const PARTS: [&str; 5] = [INDEX, INDEX_CHECKSUM, SNAPSHOT, MANIFESTS, FILES];

const FORMAT: &str = "metastore backup";
const VERSION: u32 = 1;
/// Maximum size of the index, which is enough for about 250,000 packages.
const MAX_INDEX_BYTES: usize = 64 * 1024 * 1024;

/// The fields that every version of the index has.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: String,
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// The content of `backup.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Index {
    /// When the snapshot was requested, in Unix milliseconds.
    pub created_ms: u64,
    /// True if `backup schedule` wrote it. Retention deletes no other backup.
    pub scheduled: bool,
    /// The snapshot's summary, which ties the index to that snapshot.
    pub store: Summary,
    pub snapshot_bytes: u64,
    /// The total size of the distinct package files.
    pub package_bytes: u64,
    pub packages: Vec<Package>,
    /// The packages that `--allow-missing-packages` left out.
    pub missing: Vec<Missing>,
}

/// A package whose files are in the backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Package {
    #[serde(flatten)]
    pub unit: UnitId,
    /// The operation id in the package's record. Nodes accept a copy only under this id.
    pub op: String,
    pub manifest: Digest,
}

/// A package that the snapshot names, but whose files are not in the backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct Missing {
    pub package: String,
    pub reason: String,
}

impl Index {
    /// Reads and validates the index of a backup.
    pub fn read(backup: &Path) -> Result<Self, Failure> {
        let path = backup.join(INDEX);
        let bytes = read_limited(&path, MAX_INDEX_BYTES)?;
        let damaged = |error| failure(&path, format!("damaged, or not a Metastore backup: {error}"));
        let Envelope { format, version, content: () } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if format != FORMAT {
            return Err(failure(&path, format!("not a Metastore backup: its format is {format:?}")));
        }
        if version != VERSION {
            let text = format!("format version {version} is not supported: use the metactl that wrote it");
            return Err(failure(&path, text));
        }
        let checksum = checksum_line(&bytes);
        if read_limited(&backup.join(INDEX_CHECKSUM), checksum.len())? != checksum.as_bytes() {
            return Err(failure(
                &path,
                format!("damaged: it does not match the checksum in {INDEX_CHECKSUM}"),
            ));
        }
        let index: Self = serde_json::from_slice(&bytes).map_err(damaged)?;
        // These become directory names in a work directory.
        for Package { unit, op, .. } in &index.packages {
            let checked = [&unit.name, &unit.version, op].into_iter().try_for_each(|id| check_id(id));
            checked.map_err(|error| failure(&path, format!("invalid package: {error}")))?;
        }
        Ok(index)
    }

    /// Durably writes the index and its checksum.
    pub fn write(&self, backup: &Path) -> Result<(), Failure> {
        let path = backup.join(INDEX);
        let envelope = Envelope { format: FORMAT.to_owned(), version: VERSION, content: self };
        let mut bytes = serde_json::to_vec_pretty(&envelope).map_err(at(&path))?;
        bytes.push(b'\n');
        if bytes.len() > MAX_INDEX_BYTES {
            return Err(failure(
                &path,
                format!("too many packages: the index exceeds {MAX_INDEX_BYTES} bytes"),
            ));
        }
        write_file(&backup.join(INDEX_CHECKSUM), checksum_line(&bytes).as_bytes())?;
        write_file(&path, &bytes)
    }

    /// Describes the backup for `-o json`.
    pub fn to_json(&self, backup: &Path) -> Value {
        json!({
            "backup": backup.display().to_string(),
            "created": show::time(self.created_ms),
            "scheduled": self.scheduled,
            "cluster_id": self.store.cluster_id,
            "revision": self.store.revision,
            "keys": self.store.keys,
            "snapshot_bytes": self.snapshot_bytes,
            "packages": self.packages.len(),
            "package_bytes": self.package_bytes,
            "missing": self.missing,
        })
    }

    /// Prints one line about the backup, and a warning for each missing package.
    pub fn print(&self, globals: &Globals, backup: &Path, outcome: &str) -> Result<(), Failure> {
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
            "{} {outcome}: revision {}, {} keys, {} packages, {}",
            backup.display(),
            self.store.revision,
            self.store.keys,
            self.packages.len(),
            show::size(self.snapshot_bytes.saturating_add(self.package_bytes))
        ))?)
    }
}

impl Package {
    /// Reads the package's manifest, and verifies its digest.
    pub fn read_manifest(&self, backup: &Path) -> Result<Manifest, Failure> {
        let path = manifest_path(backup, &self.manifest);
        let bytes = read_limited(&path, MAX_MANIFEST_BYTES)?;
        let damaged =
            |cause: &dyn Display| failure(&path, format!("damaged manifest of {}: {cause}", self.unit));
        let manifest: Manifest = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
        if manifest.digest() == self.manifest { Ok(manifest) } else { Err(damaged(&"checksum mismatch")) }
    }
}

/// Verifies every file of a backup, and returns its index. The error names the first bad file.
pub fn verify(backup: &Path) -> Result<Index, Failure> {
    let index = Index::read(backup)?;
    let path = backup.join(SNAPSHOT);
    open_sized(&path, index.snapshot_bytes)?;
    if snapshot::read(&path)? != index.store {
        return Err(failure(&path, "this snapshot belongs to another backup"));
    }
    for path in [MANIFESTS, FILES].map(|part| backup.join(part)) {
        // Object stores drop empty directories.
        if !index.packages.is_empty() && !path.symlink_metadata().map_err(at(&path))?.is_dir() {
            return Err(failure(&path, "not a directory"));
        }
    }
    let (mut verified, mut done, mut progress) = (HashSet::new(), 0, show::Progress::new());
    for package in &index.packages {
        for file in package.read_manifest(backup)?.files() {
            if verified.insert((file.blake3, file.size)) {
                let user = format!("it is {} of package {}", file.path, package.unit);
                verify_file(backup, file).map_err(|failure| failure.with_note(&show::one_line(&user)))?;
                done += file.size;
                progress.bytes("verifying", done, index.package_bytes);
            }
        }
    }
    Ok(index)
}

/// Verifies the size and the hash of one package file.
pub fn verify_file(backup: &Path, file: &FileEntry) -> Result<(), Failure> {
    let path = file_path(backup, file);
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(open_sized(&path, file.size)?).map_err(at(&path))?;
    if Digest::from(hasher.finalize()) == file.blake3 {
        Ok(())
    } else {
        Err(failure(&path, "damaged: checksum mismatch"))
    }
}

pub fn file_path(backup: &Path, file: &FileEntry) -> PathBuf {
    backup.join(FILES).join(file.blake3.to_string())
}

pub fn manifest_path(backup: &Path, digest: &Digest) -> PathBuf {
    backup.join(MANIFESTS).join(digest.to_string())
}

fn checksum_line(index: &[u8]) -> String {
    format!("{}  {INDEX}\n", Digest::of(index))
}

/// Opens a regular file. A symbolic link could lead out of the backup, and a FIFO would block forever.
pub fn open(path: &Path) -> Result<File, Failure> {
    if !path.symlink_metadata().map_err(at(path))?.is_file() {
        return Err(failure(path, "not a regular file"));
    }
    File::open(path).map_err(at(path))
}

fn open_sized(path: &Path, size: u64) -> Result<File, Failure> {
    let file = open(path)?;
    match file.metadata().map_err(at(path))?.len() {
        found if found == size => Ok(file),
        found if found < size => Err(failure(path, format!("truncated: it has {found} of {size} bytes"))),
        found => Err(failure(path, format!("damaged: it has {found} bytes instead of {size}"))),
    }
}

fn read_limited(path: &Path, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(at(path))?;
    if bytes.len() > limit {
        Err(failure(path, format!("damaged: it exceeds {limit} bytes")))
    } else {
        Ok(bytes)
    }
}

/// Creates a new file that only its owner can read.
pub fn create_file(path: &Path) -> Result<File, Failure> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))
}

/// Creates a directory and its missing parents, which only their owner can enter.
pub fn create_dirs(path: &Path) -> Result<(), Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(at(path))
}

/// Durably writes a new file.
pub fn write_file(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let mut file = create_file(path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(at(path))
}

/// Syncs a file or a directory.
pub fn sync(path: &Path) -> Result<(), Failure> {
    File::open(path).and_then(|file| file.sync_all()).map_err(at(path))
}

/// Reports a problem with a file. The cause may quote a backup's content, so it is escaped.
pub fn failure(path: &Path, cause: impl Display) -> Failure {
    Failure::of_file(path, show::one_line(&cause.to_string()))
}

/// Returns a function for `map_err` that names the file.
pub fn at<E: Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| failure(path, error)
}
