//! Names and lists the backups in a directory or under a prefix.

use super::{
    format::{INDEX, Index, SHARED_LIST},
    storage::{Location, at, failure},
};
use crate::{exit::Failure, show};

/// Maximum size of the list of a backup's shared files, which is enough for 3 million files.
pub const MAX_SHARED_LIST_BYTES: usize = 256 * 1024 * 1024;

/// A subdirectory that has a backup's name.
pub struct Entry {
    pub location: Location,
    pub name: String,
    pub index: Result<Index, Failure>,
}

/// Returns the name of a backup, such as `backup-20260131T120000.000Z`. Names sort by time.
pub fn name_of(created_ms: u64) -> String {
    let seconds = show::time(created_ms).replace(['-', ':', 'Z'], "");
    format!("backup-{seconds}.{:03}Z", created_ms % 1000)
}

pub fn is_name(name: &str) -> bool {
    let shape = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0");
    shape(name) == shape(&name_of(0))
}

/// Returns the backups in a directory, oldest first. Each index is read when its entry is reached.
pub fn entries(directory: &Location) -> Result<impl DoubleEndedIterator<Item = Entry>, Failure> {
    let names = directory.directories()?.into_iter().filter(|name| is_name(name));
    Ok(names.filter_map(move |name| {
        let location = directory.join(&name);
        let index = match location.in_bucket().map(|_| location.join(INDEX).exists()) {
            // A bucket has no rename, so an upload in progress already has its name.
            Some(Ok(false)) => return None,
            Some(Err(failure)) => Err(failure),
            Some(Ok(true)) | None => Index::read(&location),
        };
        Some(Entry { location, name, index })
    }))
}

/// Returns `location` if it is a backup, or else the newest backup in it. A damaged newest backup is an error, because
/// falling back to an older one would lose writes silently.
pub fn resolve(location: &Location) -> Result<Location, Failure> {
    if location.in_bucket().is_none() && !location.as_ref().metadata().map_err(at(location))?.is_dir() {
        let text = "not a Metastore backup, which is a directory; for a snapshot file, use metactl snapshot";
        return Err(failure(location, text));
    }
    // The listing comes first in a bucket, because only its response says why a request was rejected.
    let listed = entries(location);
    if (listed.is_ok() || location.in_bucket().is_none()) && location.join(INDEX).exists()? {
        return Ok(location.clone());
    }
    let mut entries = listed?;
    let Some(newest) = entries.next_back() else {
        let text = format!("not a Metastore backup: it has no {INDEX}, and contains no backup");
        return Err(failure(location, text));
    };
    // A cluster that lost its disks may have started empty, and been backed up in that state.
    let cluster_id = newest.index?.store.cluster_id;
    if entries.any(|entry| entry.index.is_ok_and(|index| index.store.cluster_id != cluster_id)) {
        return Err(Failure::usage(format!(
            "{location} has backups of several clusters: choose one from metactl backup list {location}"
        )));
    }
    Ok(newest.location)
}

/// Returns the paths of the shared files that a backup needs, one per line.
pub fn shared_files(backup: &Location, index: &Index) -> Result<String, Failure> {
    let Some(digest) = index.shared else { return Ok(String::new()) };
    let path = backup.join(SHARED_LIST);
    let bytes = path.read(MAX_SHARED_LIST_BYTES)?;
    if icp_store::Digest::of(&bytes) != digest {
        return Err(failure(&path, "damaged: checksum mismatch"));
    }
    String::from_utf8(bytes).map_err(at(&path))
}
