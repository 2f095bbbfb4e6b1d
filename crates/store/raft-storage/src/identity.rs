//! Records which cluster and member a data directory belongs to, and locks it against other processes.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use kv_types::codec::{self, CodecError};
use kv_types::limits::FEATURE_LEVEL;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::disk::{Disk, DiskLock, read_file, replace_file};

const IDENTITY_FILE: &str = "identity";
const LOCK_FILE: &str = "lock";
/// The version of a new identity file. It later follows the directory's feature level: see [`Identity::mark_level`].
const IDENTITY_VERSION: u16 = 1;
const MAX_IDENTITY_BYTES: u64 = 64 << 10;

/// The owner of a data directory, written when a replica becomes a member. It is frozen: all file versions have these
/// fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's id, generated when the cluster was formed.
    pub cluster_id: u64,
    /// This replica's member id. It is never reused for another replica.
    pub member_id: u64,
    /// The cluster's name in the configuration.
    pub cluster_name: String,
    /// The replica's name in the configuration.
    pub node_name: String,
}

/// The reason that a data directory cannot be used.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// Another process holds the directory's lock.
    #[error("data directory {} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory belongs to another cluster.
    #[error(
        "data directory {} belongs to cluster {found:?}, not {expected:?}: \
         correct cluster.name or use another data-dir",
        dir.display()
    )]
    OtherCluster {
        /// The data directory.
        dir: PathBuf,
        /// The cluster name recorded in the directory.
        found: String,
        /// The configured cluster name.
        expected: String,
    },
    /// The directory belongs to another replica.
    #[error(
        "data directory {} belongs to replica {found:?}, not {expected:?}: correct node.name or use another data-dir",
        dir.display()
    )]
    OtherNode {
        /// The data directory.
        dir: PathBuf,
        /// The replica name recorded in the directory.
        found: String,
        /// The configured replica name.
        expected: String,
    },
    /// The identity file is corrupt.
    #[error(
        "{} cannot be read: {source}; restore this replica from its peers (remove and re-add it), or run \
         metastored salvage if it has none",
        path.display()
    )]
    Damaged {
        /// The identity file.
        path: PathBuf,
        /// The decoding error.
        source: codec::CodecError,
    },
    /// The directory has a higher feature level than this binary supports.
    #[error("{}: {source}", path.display())]
    Newer {
        /// The identity file.
        path: PathBuf,
        /// The version error, with the directory's level and this binary's.
        source: CodecError,
    },
    /// A disk operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl Identity {
    /// Reads the identity in `dir`. Returns `None` if the directory has never belonged to a member.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        match read_file(disk, &path, MAX_IDENTITY_BYTES) {
            Ok(bytes) => match decode(&bytes) {
                Ok((_, identity)) => Ok(Some(identity)),
                Err(source @ CodecError::Version { found: 1.., .. }) => {
                    Err(IdentityError::Newer { path, source })
                }
                Err(source) => Err(IdentityError::Damaged { path, source }),
            },
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::Io { path, source }),
        }
    }

    /// Writes the identity durably and atomically.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
        self.write(disk, dir, stored_version(disk, dir).unwrap_or(IDENTITY_VERSION))
    }

    /// Raises the directory's feature level, so that older binaries refuse to open it. The level never decreases.
    pub fn mark_level(&self, disk: &dyn Disk, dir: &Path, level: u32) -> Result<(), IdentityError> {
        let version = u16::try_from(level).unwrap_or(u16::MAX);
        if stored_version(disk, dir).is_some_and(|found| found >= version) {
            return Ok(());
        }
        self.write(disk, dir, version)
    }

    /// Returns the feature level that [`Identity::mark_level`] has recorded in `dir`, or 0 without a readable identity.
    pub fn marked_level(disk: &dyn Disk, dir: &Path) -> u32 {
        stored_version(disk, dir).map_or(0, u32::from)
    }

    fn write(&self, disk: &dyn Disk, dir: &Path, version: u16) -> Result<(), IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        let bytes = codec::encode(version, self)
            .map_err(|source| IdentityError::Damaged { path: path.clone(), source })?;
        replace_file(disk, dir, IDENTITY_FILE, &bytes).map_err(|source| IdentityError::Io { path, source })
    }

    /// Rejects a directory that belongs to another cluster or replica.
    pub fn check(&self, dir: &Path, cluster_name: &str, node_name: &str) -> Result<(), IdentityError> {
        let dir = dir.to_owned();
        if self.cluster_name != cluster_name {
            let (found, expected) = (self.cluster_name.clone(), cluster_name.to_owned());
            return Err(IdentityError::OtherCluster { dir, found, expected });
        }
        if self.node_name != node_name {
            let (found, expected) = (self.node_name.clone(), node_name.to_owned());
            return Err(IdentityError::OtherNode { dir, found, expected });
        }
        Ok(())
    }
}

/// Returns the version of the existing identity file, if it is readable.
fn stored_version(disk: &dyn Disk, dir: &Path) -> Option<u16> {
    let bytes = read_file(disk, &dir.join(IDENTITY_FILE), MAX_IDENTITY_BYTES).ok()?;
    decode(&bytes).ok().map(|(version, _)| version)
}

/// Decodes an identity file and returns its version. Any version up to this binary's feature level is accepted.
fn decode(bytes: &[u8]) -> Result<(u16, Identity), CodecError> {
    let newest = FEATURE_LEVEL as u16;
    match codec::decode(newest, bytes) {
        Err(CodecError::Version { found, .. }) if (IDENTITY_VERSION..newest).contains(&found) => {
            codec::decode(found, bytes).map(|identity| (found, identity))
        }
        other => other.map(|identity| (newest, identity)),
    }
}

/// An exclusive lock on a data directory, released on drop.
pub struct DirectoryLock {
    locks: Vec<Box<dyn DiskLock>>,
}

impl DirectoryLock {
    /// Creates the directory if needed and locks it.
    pub fn acquire(disk: &dyn Disk, dir: &Path) -> Result<Self, IdentityError> {
        let failed = |source| IdentityError::Io { path: dir.to_owned(), source };
        disk.create_dir_all(dir).map_err(failed)?;
        match disk.lock(&dir.join(LOCK_FILE)) {
            Ok(lock) => Ok(Self { locks: vec![lock] }),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(IdentityError::Locked(dir.to_owned())),
            Err(source) => Err(failed(source)),
        }
    }

    /// Holds `other` for as long as this lock.
    pub fn hold(&mut self, other: Self) {
        self.locks.extend(other.locks);
    }
}
