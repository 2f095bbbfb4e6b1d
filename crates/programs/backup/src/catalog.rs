//! Names, lists and orders the backups in a directory or under a prefix.
//!
//! A backup's name and date come from a clock, which may have been wrong. The order comes from the store: see [`Position`].
//! It is unknown in three cases, in which [`resolve`] does not choose:
//!
//! - The backups are of several clusters. Each restore makes a new one, and may raise or lower the revision.
//! - An index is unreadable, and no other backup [follows](Index::follows) that backup.
//! - A backup follows one with a higher revision, because the store's disks were rolled back.

use std::{collections::HashMap, path::Path};

use ctl_client::{exit::Failure, show};
use kv_types::Revision;
use tokio_util::sync::CancellationToken;

use crate::{
    format::{INDEX, Index, SHARED_LIST},
    storage::{Location, at, failure},
};

/// Maximum size of the list of a backup's shared files, which is enough for 3 million files.
pub(crate) const MAX_SHARED_LIST_BYTES: usize = 256 * 1024 * 1024;

/// How far a date may be in the future, because two machines never have exactly the same time.
const DATE_TOLERANCE_MS: u64 = 10_000;

/// The place of a backup among those of its cluster. A greater one is newer.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    revision: Revision,
    /// A change of users or leases leaves the revision as it is.
    log_index: u64,
    /// This and the date only order backups that have the same state of the store.
    sequence: u64,
    created_ms: u64,
}

impl Index {
    pub(crate) fn position(&self) -> Position {
        let Self { sequence, created_ms, .. } = *self;
        Position { revision: self.store.revision, log_index: self.store.index, sequence, created_ms }
    }

    /// Returns the time from the backup's date to `now_ms`, or `None` if that date is in the future.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        (self.created_ms <= now_ms + DATE_TOLERANCE_MS).then(|| now_ms.saturating_sub(self.created_ms))
    }

    /// Records that this backup comes after `earlier`, which [`entries`] has returned before the snapshot was requested.
    pub(crate) fn follow(&mut self, earlier: &[Entry]) {
        let highest = readable(earlier).map(|(_, index)| index.sequence).max();
        self.sequence = highest.unwrap_or(0).saturating_add(1);
        let newest = readable(earlier).rfind(|(_, index)| index.store.cluster_id == self.store.cluster_id);
        let unreadable = earlier.iter().filter(|entry| entry.index.is_err());
        self.follows =
            unreadable.chain(newest.map(|(entry, _)| entry)).map(|entry| entry.name.clone()).collect();
    }
}

/// A subdirectory that has a backup's name.
pub(crate) struct Entry {
    pub location: Location,
    pub name: String,
    pub index: Result<Index, Failure>,
}

/// Returns the name of a backup, such as `backup-20260131T120000.000Z`.
pub(crate) fn name_of(created_ms: u64) -> String {
    let seconds = show::time(created_ms).replace(['-', ':', 'Z'], "");
    format!("backup-{seconds}.{:03}Z", created_ms % 1000)
}

pub(crate) fn is_name(name: &str) -> bool {
    let shape = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0");
    shape(name) == shape(&name_of(0))
}

/// Returns the backups in a directory: the unreadable ones, and then those of each cluster, oldest first.
pub(crate) fn entries(directory: &Location) -> Result<Vec<Entry>, Failure> {
    let names = directory.directories()?.into_iter().filter(|name| is_name(name));
    let read = |name: String| {
        let location = directory.join(&name);
        let index = match location.in_bucket().map(|_| location.join(INDEX).exists()) {
            // A bucket has no rename, so an upload in progress already has its name.
            Some(Ok(false)) => return None,
            Some(Err(failure)) => Err(failure),
            Some(Ok(true)) | None => Index::read(&location),
        };
        Some(Entry { location, name, index })
    };
    let mut entries: Vec<_> = names.filter_map(read).collect();
    // The clusters have no order. They are listed as their last names sort.
    let clusters = readable(&entries).map(|(_, index)| index.store.cluster_id.clone());
    let ranks: HashMap<_, _> = clusters.zip(0_usize..).collect();
    entries.sort_by_key(|entry| {
        entry.index.as_ref().ok().map(|index| (ranks[&index.store.cluster_id], index.position()))
    });
    Ok(entries)
}

fn readable(entries: &[Entry]) -> impl DoubleEndedIterator<Item = (&Entry, &Index)> {
    entries.iter().filter_map(|entry| Some((entry, entry.index.as_ref().ok()?)))
}

/// Returns, for each cluster, the newest of the backups that `is_wanted` accepts.
pub(crate) fn newest_of_each_cluster(
    directory: &Location,
    is_wanted: impl FnMut(&Index) -> bool,
) -> Result<Vec<Index>, Failure> {
    let newest_first = entries(directory)?.into_iter().rev().filter_map(|entry| entry.index.ok());
    let mut newest: Vec<_> = newest_first.filter(is_wanted).collect();
    newest.dedup_by(|older, newer| older.store.cluster_id == newer.store.cluster_id);
    Ok(newest)
}

/// Returns `location` if it is a backup, or else the newest backup in it. Fails if it is unknown which that is, because
/// an older one would lose writes silently.
pub(crate) fn resolve(location: &Location) -> Result<Location, Failure> {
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
    let choose = format!("choose one from metactl backup list {location}");
    let successor = |entries: &[Entry], name: &String| {
        readable(entries).find(|(_, index)| index.follows.contains(name)).map(|(entry, _)| entry.name.clone())
    };
    let may_be_newest = |entry: &Entry| entry.index.is_err() && successor(&entries, &entry.name).is_none();
    if let Some(damaged) = entries.iter().rposition(may_be_newest) {
        let note = format!("it may be the newest backup; to use another, {choose}");
        entries.remove(damaged).index.map_err(|failure| failure.with_note(&note))?;
    }
    let Some((newest, index)) = readable(&entries).next_back() else {
        let text = format!("not a Metastore backup: it has no {INDEX}, and contains no backup");
        return Err(failure(location, text));
    };
    // A cluster that lost its disks may have started empty, and been backed up in that state.
    if readable(&entries).any(|(_, other)| other.store.cluster_id != index.store.cluster_id) {
        return Err(Failure::usage(format!("{location} has backups of several clusters: {choose}")));
    }
    if let Some(later) = successor(&entries, &newest.name) {
        return Err(Failure::usage(format!(
            "{later} was saved after {}, but has an earlier state of the store, as after a rollback of its disks: {choose}",
            newest.name
        )));
    }
    if let Some((misdated, _)) = readable(&entries).rfind(|(_, other)| other.created_ms > index.created_ms) {
        eprintln!(
            "warning: using {}, which has the newest state of the store, although {} has a later date; check the clock \
             of the machine that saves the backups",
            newest.name, misdated.name
        );
    }
    Ok(newest.location.clone())
}

/// Returns the paths of the shared files that a backup needs, one per line.
pub(crate) fn shared_files(backup: &Location, index: &Index) -> Result<String, Failure> {
    let Some(digest) = index.shared else { return Ok(String::new()) };
    let path = backup.join(SHARED_LIST);
    let bytes = path.read(MAX_SHARED_LIST_BYTES)?;
    if package_files::Digest::of(&bytes) != digest {
        return Err(failure(&path, "damaged: checksum mismatch"));
    }
    String::from_utf8(bytes).map_err(at(&path))
}

/// Returns the newest backup of a cluster that lacks no package.
pub fn newest_of_cluster(directory: &Path, cluster_id: u64) -> Result<Option<Index>, Failure> {
    let directory = Location::parse(directory, CancellationToken::new())?;
    let is_wanted = |index: &Index| {
        index.missing_count() == 0 && u64::from_str_radix(&index.store.cluster_id, 16) == Ok(cluster_id)
    };
    Ok(newest_of_each_cluster(&directory, is_wanted)?.pop())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_has_no_age() {
        let index = Index { created_ms: 60_000, ..Index::default() };
        assert_eq!([61_000, 59_000, 30_000].map(|now_ms| index.age_ms(now_ms)), [Some(1000), Some(0), None]);
    }
}
