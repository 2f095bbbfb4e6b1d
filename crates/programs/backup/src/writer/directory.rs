//! Stores backups in a local directory, where they share files as hard links.
//!
//! A backup is built in `.metastore-partial`, and gets its name by one rename after all its files are durable. An
//! expired backup is renamed into that directory before its files are deleted. A crash therefore never leaves an
//! incomplete backup under a backup's name, and the next writer deletes what it left.

use std::{
    fs::{self, File},
    io::{self, Write as _},
};

use ctl_client::exit::{CONFLICT, Failure};
use package_files::{Digest, SyncQueue};

use super::{Blob, Repository, Staged, Written, reject_backup};
use crate::{
    catalog::{self, Entry},
    format::{ENCRYPTED, FILES, Index, MANIFESTS, SNAPSHOT},
    storage::{
        Location, at, failure,
        local::{self, create_dirs, lock_file, sync},
    },
};

const LOCK: &str = ".metastore-lock";
const PARTIAL: &str = ".metastore-partial";
/// The suffix of the file with the hash of an encrypted blob. With it, a writer can detect damage without an identity.
const CHECKSUM: &str = ".b3";
const CHECKSUM_BYTES: usize = 64;

/// The exclusive right to write to a directory of backups. Dropping it deletes all unpublished files.
pub(crate) struct Directory {
    location: Location,
    partial: Location,
    /// The backups and the abandoned drafts whose files may be reused. The last is tried first.
    earlier: Vec<Location>,
    draft: Option<Location>,
    /// The blobs of the draft that are not durable yet.
    unsynced: SyncQueue,
    _lock: File,
}

impl Directory {
    /// Locks the directory, creating it if necessary, and deletes what an interrupted writer left.
    pub(crate) fn lock(location: &Location) -> Result<Self, Failure> {
        create_dirs(location.as_ref())?;
        reject_backup(location)?;
        let busy = format!("another backup is being written to {location}: try again later");
        let lock = lock_file(location.join(LOCK).as_ref())?.ok_or_else(|| Failure::new(CONFLICT, busy))?;
        let partial = location.join(PARTIAL);
        match fs::remove_dir_all(&partial) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failure(&partial, error)),
            _ => create_dirs(partial.as_ref())?,
        }
        let names = location.directories()?.into_iter().filter(|name| catalog::is_name(name));
        let earlier = names.map(|name| location.join(&name)).collect();
        Ok(Self {
            location: location.clone(),
            partial,
            earlier,
            draft: None,
            unsynced: SyncQueue::default(),
            _lock: lock,
        })
    }
}

/// Links a blob of `backup` to `to`, or copies it on a file system without hard links. Returns its hash if it is intact.
fn link(backup: &Location, blob: &Blob, to: &Location) -> Option<Digest> {
    let from = backup.join(&blob.path);
    let recorded = || {
        let text = backup.join(&format!("{}{CHECKSUM}", blob.path)).read(CHECKSUM_BYTES).ok()?;
        String::from_utf8(text).ok()?.parse().ok()
    };
    let expected = blob.hash.or_else(recorded)?;
    if fs::hard_link(&from, to).is_err() {
        io::copy(&mut local::open(from.as_ref()).ok()?, &mut local::create_file(to.as_ref()).ok()?).ok()?;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(local::open(to.as_ref()).ok()?).ok()?;
    (Digest::from(hasher.finalize()) == expected).then_some(expected)
}

impl Repository for Directory {
    fn stage(&mut self, _: &str) -> Result<Staged, Failure> {
        if let Some(abandoned) = self.draft.take() {
            // Its files are reused through new descriptors, which need not report an earlier write error.
            self.unsynced.flush().map_err(at(&self.location))?;
            // This only frees space early: the draft is deleted with the writer.
            for suffix in ["", ENCRYPTED] {
                let _ = fs::remove_file(abandoned.join(&format!("{SNAPSHOT}{suffix}")));
            }
            self.earlier.push(abandoned);
        }
        let backup = self.draft.insert(self.partial.join(&self.earlier.len().to_string())).clone();
        [MANIFESTS, FILES].iter().try_for_each(|part| create_dirs(backup.join(part).as_ref()))?;
        Ok(Staged { blobs: backup.clone(), backup })
    }

    fn reuse(&mut self, staged: &Staged, blob: &Blob) -> Result<bool, Failure> {
        let to = staged.blobs.join(&blob.path);
        // Two packages may have the same manifest.
        if to.exists()? {
            return Ok(true);
        }
        let take = |backup| {
            let hash = link(backup, blob, &to);
            if hash.is_none() {
                let _ = fs::remove_file(&to);
            }
            hash
        };
        let Some(hash) = self.earlier.iter().rev().find_map(take) else { return Ok(false) };
        let unsynced = Some(local::open(to.as_ref())?);
        self.add(staged, blob, Written { hash, unsynced }).map(|()| true)
    }

    fn add(&mut self, staged: &Staged, blob: &Blob, written: Written) -> Result<(), Failure> {
        if blob.hash.is_none() {
            let path = staged.blobs.as_ref().join(format!("{}{CHECKSUM}", blob.path));
            let mut checksum = local::create_file(&path)?;
            checksum.write_all(written.hash.to_string().as_bytes()).map_err(at(&path))?;
            self.unsynced.push(checksum, path).map_err(at(&self.location))?;
        }
        let Some(file) = written.unsynced else { return Ok(()) };
        self.unsynced.push(file, staged.blobs.as_ref().join(&blob.path)).map_err(at(&self.location))
    }

    fn publish(&mut self, staged: &Staged, index: &mut Index, target: &Location) -> Result<(), Failure> {
        let backup = &staged.backup;
        self.unsynced.flush().map_err(at(&self.location))?;
        index.write(backup)?;
        [&backup.join(MANIFESTS), &backup.join(FILES), backup].iter().try_for_each(|it| sync(it.as_ref()))?;
        fs::rename(backup, target).map_err(at(target))?;
        self.draft = None;
        self.earlier.push(target.clone());
        sync(self.location.as_ref())
    }

    fn contents(&self, backup: &Location) -> Result<Vec<String>, Failure> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        fs::read_dir(backup).and_then(|entries| entries.map(name).collect()).map_err(at(backup))
    }

    fn delete(&mut self, backup: &Entry) -> Result<(), Failure> {
        let trash = self.partial.join(&backup.name);
        fs::rename(&backup.location, &trash).map_err(at(&backup.location))?;
        sync(self.location.as_ref())?;
        fs::remove_dir_all(&trash).map_err(at(&trash))
    }

    /// The file system frees a file with its last link.
    fn sweep(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The next writer reports the error if it persists.
        let _ = fs::remove_dir_all(&self.partial);
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use etcd_api::snapshot::Summary;

    use super::*;
    use crate::{
        catalog::{name_of, newest_of_cluster},
        format::INDEX,
        retention::Retention,
        writer::Writer,
    };

    fn location(path: &Path) -> Location {
        Location::parse(path, Default::default()).unwrap()
    }

    fn open(path: &Path) -> Result<Writer, Failure> {
        Writer::open(&location(path), None)
    }

    fn resolve(path: &Path) -> Result<PathBuf, Failure> {
        catalog::resolve(&location(path)).map(|found| found.as_ref().to_owned())
    }

    fn add(writer: &mut Writer, created_ms: u64, cluster: &str, scheduled: bool) -> (PathBuf, Index) {
        let store = Summary { cluster_id: cluster.into(), ..Summary::default() };
        let index = Index { created_ms, scheduled, store, ..Index::default() };
        let (location, index) = writer.draft(created_ms).unwrap().publish(index).unwrap();
        (location.as_ref().to_owned(), index)
    }

    #[test]
    fn retention_deletes_only_older_scheduled_backups_of_the_same_cluster() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut writer = open(dir.path()).unwrap();
        let scheduled = |created_ms| add(&mut writer, created_ms, "a", true).0;
        let [first, second, annotated, damaged, renamed, linked, kept, future] =
            [1, 2, 3, 4, 5, 6, 20, 99].map(scheduled);
        let (manual, foreign) = (add(&mut writer, 7, "a", false).0, add(&mut writer, 8, "b", true).0);
        fs::write(annotated.join("NOTES"), "").unwrap();
        fs::write(damaged.join(INDEX), "{").unwrap();
        let new_name = dir.path().join(name_of(9));
        fs::rename(renamed, &new_name).unwrap();
        fs::rename(&linked, elsewhere.path().join("backup")).unwrap();
        std::os::unix::fs::symlink(elsewhere.path().join("backup"), &linked).unwrap();

        let (newest, index) = add(&mut writer, 30, "a", true);
        let expired = writer.expire(&index, Retention { keep: 2, keep_daily: 0, keep_weekly: 0 }).unwrap();
        assert_eq!(expired.iter().map(Location::as_ref).collect::<Vec<_>>(), [&second, &first]);
        assert!(!first.exists() && !second.exists());
        for path in [annotated, damaged, new_name, linked, kept, future, manual, foreign, newest] {
            assert!(path.join(INDEX).exists(), "{}", path.display());
        }
    }

    #[test]
    fn a_directory_resolves_to_its_newest_backup_or_fails() {
        let dir = tempfile::tempdir().unwrap();
        let error = || resolve(dir.path()).unwrap_err().to_string();
        let mut writer = open(dir.path()).unwrap();
        writer.draft(2).unwrap();
        assert!(error().contains("contains no backup"));
        let [older, newer] = [999, 1000].map(|created_ms| add(&mut writer, created_ms, "a", true).0);
        assert!(newer.ends_with("backup-19700101T000001.000Z"));
        assert_eq!((resolve(dir.path()).unwrap(), resolve(&older).unwrap()), (newer, older));
        let (other, _) = add(&mut writer, 2000, "b", true);
        assert!(error().contains("several clusters"));
        fs::remove_file(other.join(INDEX)).unwrap();
        assert!(error().contains(&other.join(INDEX).display().to_string()));
    }

    /// Adds a scheduled backup as `backup schedule` does.
    fn save(writer: &mut Writer, created_ms: u64, revision: i64) -> (PathBuf, Index) {
        let store = Summary { cluster_id: "a".into(), revision, ..Summary::default() };
        let mut index = Index { created_ms, scheduled: true, store, ..Index::default() };
        index.follow(&writer.entries().unwrap());
        let (location, index) = writer.draft(created_ms).unwrap().publish(index).unwrap();
        (location.as_ref().to_owned(), index)
    }

    #[test]
    fn the_last_backup_is_the_newest_whatever_its_date() {
        // An idle store keeps its revision.
        for revisions in [[1, 2, 3, 4, 5], [1; 5]] {
            let dir = tempfile::tempdir().unwrap();
            let (mut writer, mut saved) = (open(dir.path()).unwrap(), Vec::new());
            for (created_ms, revision) in [50, 9000, 51, 2, 52].into_iter().zip(revisions) {
                let (path, index) = save(&mut writer, created_ms, revision);
                writer.expire(&index, Retention { keep: 2, keep_daily: 0, keep_weekly: 0 }).unwrap();
                assert_eq!(resolve(dir.path()).unwrap(), path);
                assert_eq!(newest_of_cluster(dir.path(), 0xa).unwrap().unwrap().created_ms, created_ms);
                saved.push(path);
                let left: Vec<_> =
                    writer.entries().unwrap().iter().map(|it| dir.path().join(&it.name)).collect();
                assert_eq!(left, saved[saved.len().saturating_sub(2)..]);
            }
        }
    }

    #[test]
    fn no_backup_is_chosen_while_the_order_is_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let error = || resolve(dir.path()).unwrap_err().to_string();
        let mut writer = open(dir.path()).unwrap();
        let (_, (behind, _)) = (save(&mut writer, 50, 1), save(&mut writer, 2, 2));
        fs::write(behind.join(INDEX), "{").unwrap();
        assert!(error().contains("it may be the newest"), "{}", error());
        let (before_rollback, _) = save(&mut writer, 51, 9);
        assert_eq!(resolve(dir.path()).unwrap(), before_rollback);

        let (after_rollback, index) = save(&mut writer, 52, 5);
        writer.expire(&index, Retention { keep: 1, keep_daily: 0, keep_weekly: 0 }).unwrap();
        assert!(before_rollback.exists() && after_rollback.exists());
        assert!(error().contains("rollback"), "{}", error());
        let (caught_up, _) = save(&mut writer, 53, 10);
        assert_eq!(resolve(dir.path()).unwrap(), caught_up);
    }

    #[test]
    fn a_writer_excludes_others_and_deletes_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let leftover = dir.path().join(PARTIAL).join("1");
        fs::create_dir_all(&leftover).unwrap();
        let mut writer = open(dir.path()).unwrap();
        assert!(!leftover.exists());
        let staged = writer.draft(1).unwrap().staged.backup;
        assert_eq!(open(dir.path()).err().unwrap().code, CONFLICT);
        assert!(staged.as_ref().exists());
        drop(writer);
        assert!(!dir.path().join(PARTIAL).exists());
    }
}
