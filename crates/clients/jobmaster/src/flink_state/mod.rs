//! Lists and deletes the entries of `engine.flink.state-dir`. A dispatcher decides which, as [`records::pruning`]
//! describes.
//!
//! The location and the credentials come only from the node's own configuration, never from a run.

mod bucket;
mod directory;
mod earlier;
mod listing;
mod references;
pub(crate) mod start;
mod storage;

use std::io;
use std::path::Path;

use client_runtime::node_api::{EarlierFiles, StateDeletion, StateFailures};
use records::pruning::{Place, StateEntry};
use tokio_util::sync::CancellationToken;

use self::bucket::Bucket;
use self::directory::Directory;
use self::storage::{Found, Storage};
use crate::engine::flink::installations::Installations;

/// The state directory, opened for one request. Its methods block.
pub(crate) struct StateDir(Box<dyn Storage>);

impl StateDir {
    /// Every later call fails soon after `end` is cancelled.
    pub(crate) fn open(installations: &Installations, end: CancellationToken) -> io::Result<Self> {
        Ok(Self(match syntax::address::split_scheme(&installations.state_dir).unwrap_or_default() {
            ("file", path) => Box::new(Directory::open(Path::new(path), end)?),
            ("s3" | "s3a" | "s3p", location) => {
                let settings = installations.settings().map_err(io::Error::other)?;
                Box::new(Bucket::open(location, &settings, end)?)
            }
            (scheme, _) => {
                let text = format!("only file and S3 storage can be listed and pruned, not {scheme}");
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            }
        }))
    }

    pub(crate) fn list(&self) -> io::Result<Vec<StateEntry>> {
        listing::all(&*self.0)
    }

    /// True if the directory of a deployment or a run has anything but empty directories.
    pub(crate) fn is_occupied(&self, directory: &str) -> io::Result<bool> {
        if Place::of(directory).is_none_or(|place| place.path() != directory) {
            return Err(io::Error::other("it is not a directory of the state directory"));
        }
        let mut is_occupied = false;
        let walked = self.0.walk(directory, &mut |_, found| {
            is_occupied |= !matches!(found, Found::Directory { .. });
            if is_occupied { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(()) }
        });
        if is_occupied { Ok(true) } else { walked.map(|()| false) }
    }

    /// Returns what earlier deployments with this name have left. `directory` is the state directory's URL.
    pub(crate) fn earlier_files(&self, directory: &str, deployment: &str) -> io::Result<EarlierFiles> {
        earlier::search(&*self.0, directory, deployment)
    }

    /// Tries every entry, and returns the errors.
    pub(crate) fn delete(&self, request: &StateDeletion) -> StateFailures {
        let results =
            listing::in_parallel(&request.paths, |path| self.delete_entry(path, request.only_metadata));
        let failures = request.paths.iter().zip(results);
        failures.filter_map(|(path, result)| Some((path.clone(), result.err()?.to_string()))).collect()
    }

    fn delete_entry(&self, path: &str, only_metadata: bool) -> io::Result<()> {
        if !Place::of(path).is_some_and(|place| place.is_known() && place.path() == path) {
            return Err(io::Error::other("it is not an entry of the state directory"));
        }
        // A savepoint may have completed since the listing.
        let found = listing::one(&*self.0, path)?;
        if let Some(problem) = found.entry.problem {
            return Err(io::Error::other(problem));
        }
        if found.entry.has_savepoint {
            return Err(io::Error::other("it holds a complete savepoint"));
        }
        found.metadata.iter().try_for_each(|file| self.0.delete_file(file))?;
        if !only_metadata {
            self.0.delete_tree(path)?;
            tracing::info!(path, bytes = found.entry.bytes, "deleted unused Flink state");
        }
        Ok(())
    }
}
