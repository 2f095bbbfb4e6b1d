//! Inspects files that a user placed on this node, without modifying them. The result is a manifest, and a *stamp*
//! (inode, mode, size and timestamps) of each file and directory, which reveals later changes.
//!
//! A hash describes a file only at the time it was read. So the stamps are taken before the first file is hashed, and
//! compared after the last one and again on adoption. A program cannot set an inode's ctime back, but the ctime
//! advances in clock ticks. Hashing therefore starts only after the tick of the most recent change.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::adopt::walk::{Purpose, Stamp, Tree, at, missing_as_changed, walk};
use crate::disk::fsx;
use crate::package::digest::Digest;
use crate::package::error::StoreError;
use crate::package::manifest::{FileEntry, Manifest};
use crate::package::modes::{Modes, OWNER_EXECUTE};

/// An upper bound on the granularity of file timestamps.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Why files cannot become a package.
#[derive(Debug, Error)]
pub enum InspectError {
    /// The directory does not exist.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    /// The directory contains no files.
    #[error("{} contains no files", .0.display())]
    Empty(PathBuf),
    /// An entry is not allowed in a package.
    #[error("`{path}` cannot be registered: {why}")]
    Rejected {
        /// The path, relative to the inspected directory.
        path: String,
        /// The problem and its remedy.
        why: String,
    },
    /// A file changed after the inspection started.
    #[error("`{path}` changed while it was hashed")]
    Changed {
        /// The path, relative to the inspected directory.
        path: String,
    },
    /// The directory is outside this node's `icp.register-from`.
    #[error(
        "{} is not below a directory of this node's icp.register-from = [{allowed}]: add it to that key, or put the \
         files in WORK-DIR/icp/NAME/VERSION",
        dir.display()
    )]
    NotAllowed {
        /// The directory.
        dir: PathBuf,
        /// The value of `icp.register-from`.
        allowed: String,
    },
    /// An I/O error, an invalid path or an exceeded limit.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl InspectError {
    /// The state code of the node or file in a register report, such as `MISSING`.
    pub fn state(&self) -> &'static str {
        match self {
            Self::Missing(_) => "MISSING",
            Self::Empty(_) => "EMPTY",
            Self::Rejected { .. } | Self::Store(StoreError::Path(_) | StoreError::Limit(_)) => "REFUSED",
            Self::Changed { .. } => "CHANGED",
            Self::NotAllowed { .. } => "NOT_ALLOWED",
            Self::Store(error) => error.code(),
        }
    }

    /// The file that caused the error, if any.
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::Rejected { path, .. } | Self::Changed { path } => Some(path),
            Self::Store(StoreError::Path(error)) => Some(&error.path),
            Self::Missing(_) | Self::Empty(_) | Self::NotAllowed { .. } | Self::Store(_) => None,
        }
    }
}

/// The result of an inspection, as a node reports it to the coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub enum Finding {
    /// The files can become a package.
    Found {
        /// Their manifest.
        files: Manifest,
    },
    /// The inspection failed.
    #[serde(rename = "refused")]
    Rejected {
        /// The state code, such as `EMPTY`.
        state: String,
        /// The file that caused the error, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        file: Option<String>,
        /// The error message.
        error: String,
    },
}

impl From<&InspectError> for Finding {
    fn from(error: &InspectError) -> Self {
        Self::Rejected {
            state: error.state().into(),
            file: error.file().map(Into::into),
            error: error.to_string(),
        }
    }
}

/// The hashes and stamps of the files in a directory.
#[derive(Debug, Clone)]
pub struct Inspection {
    /// The manifest that a package of these files would have.
    pub manifest: Manifest,
    pub(crate) dir: PathBuf,
    pub(crate) purpose: Purpose,
    pub(crate) seen: Tree,
}

impl Inspection {
    /// Hashes every file below `dir`, and calls `hashed` with each path after reading the file.
    pub(crate) fn take(
        dir: &Path,
        purpose: Purpose,
        mut hashed: impl FnMut(&str),
    ) -> Result<Self, InspectError> {
        let seen = walk(dir, purpose)?;
        let files = seen.iter().filter(|(_, stamp)| !stamp.is_dir);
        let mut entries = Vec::new();
        if files.clone().next().is_none() {
            return Err(InspectError::Empty(dir.into()));
        }
        wait_for_the_next_tick(&seen);
        for (path, _) in files {
            let file = at(dir, path);
            let opened = fsx::open_plain(&file).map_err(|e| missing_as_changed(e, path))?;
            let (size, blake3) = fsx::hash_open(opened, &file)?;
            entries.push(FileEntry { path: path.clone(), size, blake3 });
            hashed(path);
        }
        let found = Self { manifest: Manifest::new(entries)?, dir: dir.into(), purpose, seen };
        found.check_unchanged()?;
        Ok(found)
    }

    /// Adds the executable bits and the empty directories that were found to the manifest.
    pub fn with_modes(mut self) -> Result<Self, InspectError> {
        let mut modes = Modes::default();
        for (path, stamp) in self.seen.iter().filter(|(path, _)| !path.is_empty()) {
            if stamp.is_dir {
                modes.directories.insert(path.clone());
            } else if stamp.mode & OWNER_EXECUTE != 0 {
                modes.executables.insert(path.clone());
            }
        }
        self.manifest = self.manifest.with_modes(modes)?;
        Ok(self)
    }

    /// Digest of the manifest.
    pub fn digest(&self) -> Digest {
        self.manifest.digest()
    }

    /// Fails if a file or directory was changed, added or removed since the inspection.
    pub(crate) fn check_unchanged(&self) -> Result<(), InspectError> {
        self.compare(|stamp| stamp)
    }

    /// Like [`Self::check_unchanged`], but ignores the changes that setting a mode causes.
    pub(crate) fn check_content_unchanged(&self) -> Result<(), InspectError> {
        self.compare(Stamp::ignoring_mode)
    }

    fn compare(&self, relevant: impl Fn(Stamp) -> Stamp) -> Result<(), InspectError> {
        let now = walk(&self.dir, self.purpose)?;
        let changed = |path: &String| InspectError::Changed {
            path: if path.is_empty() { ".".into() } else { path.clone() },
        };
        if let Some(added) = now.keys().find(|path| !self.seen.contains_key(*path)) {
            return Err(changed(added));
        }
        // Search in reverse, to report a changed file rather than the parent directories that changed with it.
        let differs = |(path, stamp): &(&String, &Stamp)| {
            now.get(*path).is_none_or(|again| relevant(*again) != relevant(**stamp))
        };
        match self.seen.iter().rev().find(differs) {
            Some((path, _)) => Err(changed(path)),
            None => Ok(()),
        }
    }
}

/// Returns the canonical path of `dir` if it is below one of `roots`. A missing directory is reported as missing only
/// below a root, so that callers cannot probe the rest of the disk.
pub(crate) fn allowed_dir(dir: &Path, roots: &[PathBuf]) -> Result<PathBuf, InspectError> {
    let not_allowed = || {
        let allowed: Vec<String> = roots.iter().map(|root| root.display().to_string()).collect();
        InspectError::NotAllowed { dir: dir.into(), allowed: allowed.join(", ") }
    };
    let plain = dir.is_absolute() && dir.components().all(|part| !matches!(part, Component::ParentDir));
    match dir.canonicalize() {
        _ if !plain => Err(not_allowed()),
        Ok(real) => {
            let below = |root: &PathBuf| root.canonicalize().is_ok_and(|root| real.starts_with(root));
            if roots.iter().any(below) { Ok(real) } else { Err(not_allowed()) }
        }
        Err(_) if !roots.iter().any(|root| dir.starts_with(root)) => Err(not_allowed()),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(InspectError::Missing(dir.into()))
        }
        Err(e) => Err(fsx::context("find", dir)(e).into()),
    }
}

/// Waits out the tick of the most recent change, because another change in that tick would not alter the stamps.
fn wait_for_the_next_tick(seen: &Tree) {
    let newest = seen.values().map(|stamp| stamp.changed).max().unwrap_or_default();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let newest = Duration::new(newest.0.try_into().unwrap_or(0), newest.1.try_into().unwrap_or(0));
    if now.saturating_sub(newest) < CLOCK_TICK {
        std::thread::sleep(CLOCK_TICK);
    }
}
