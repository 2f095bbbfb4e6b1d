//! Manages a directory of backups: their names, the writer's lock, publishing and retention.
//!
//! A backup is built in `.metastore-partial`, and gets its name by one rename after all its files are durable. An
//! expired backup is renamed into that directory before its files are deleted. A crash therefore never leaves an
//! incomplete backup under a backup's name, and the next writer deletes what it left.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use super::format::{FILES, INDEX, Index, MANIFESTS, PARTS, at, create_dirs, failure, sync};
use crate::{
    exit::{CONFLICT, Failure},
    show,
};

const LOCK: &str = ".metastore-lock";
const PARTIAL: &str = ".metastore-partial";

/// A subdirectory that has a backup's name.
pub struct Entry {
    pub path: PathBuf,
    pub name: String,
    pub index: Result<Index, Failure>,
}

/// Returns the name of a backup, such as `backup-20260131T120000.000Z`. Names sort by time.
fn name_of(created_ms: u64) -> String {
    let seconds = show::time(created_ms).replace(['-', ':', 'Z'], "");
    format!("backup-{seconds}.{:03}Z", created_ms % 1000)
}

fn is_name(name: &str) -> bool {
    let shape = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0");
    shape(name) == shape(&name_of(0))
}

/// Returns the names of the backups in a directory, oldest first. Symbolic links are skipped.
fn names(directory: &Path) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let entry = entry.map_err(at(directory))?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            names.extend(entry.file_name().into_string().ok().filter(|name| is_name(name)));
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the backups in a directory, oldest first. Each index is read when its entry is reached.
pub fn entries(directory: &Path) -> Result<impl DoubleEndedIterator<Item = Entry>, Failure> {
    Ok(names(directory)?.into_iter().map(move |name| {
        let path = directory.join(&name);
        Entry { index: Index::read(&path), path, name }
    }))
}

/// Returns `path` if it is a backup, or else the newest backup in it. A damaged newest backup is an error, because
/// falling back to an older one would lose writes silently.
pub fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    if !path.metadata().map_err(at(path))?.is_dir() {
        let text = "not a Metastore backup, which is a directory; for a snapshot file, use metactl snapshot";
        return Err(failure(path, text));
    }
    if path.join(INDEX).symlink_metadata().is_ok() {
        return Ok(path.to_owned());
    }
    let mut entries = entries(path)?;
    let Some(newest) = entries.next_back() else {
        return Err(failure(
            path,
            format!("not a Metastore backup: it has no {INDEX}, and contains no backup"),
        ));
    };
    // A cluster that lost its disks may have started empty, and been backed up in that state.
    let cluster_id = newest.index?.store.cluster_id;
    if entries.any(|entry| entry.index.is_ok_and(|index| index.store.cluster_id != cluster_id)) {
        return Err(Failure::usage(format!(
            "{0} has backups of several clusters: choose one from metactl backup list {0}",
            path.display()
        )));
    }
    Ok(newest.path)
}

/// The exclusive right to write to a directory of backups. Dropping it deletes all unpublished files.
pub struct Writer {
    directory: PathBuf,
    partial: PathBuf,
    _lock: File,
}

impl Writer {
    /// Locks the directory, creating it if necessary, and deletes what an interrupted writer left.
    pub fn lock(directory: &Path) -> Result<Self, Failure> {
        create_dirs(directory)?;
        if directory.join(INDEX).exists() {
            return Err(failure(directory, "this is a backup: pass the directory that contains it"));
        }
        let busy = format!("another backup is being written to {}: try again later", directory.display());
        let lock = lock_file(&directory.join(LOCK))?.ok_or_else(|| Failure::new(CONFLICT, busy))?;
        let partial = directory.join(PARTIAL);
        match fs::remove_dir_all(&partial) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failure(&partial, error)),
            _ => create_dirs(&partial)?,
        }
        Ok(Self { directory: directory.to_owned(), partial, _lock: lock })
    }

    /// Returns the existing backups, newest first.
    pub fn backups(&self) -> Result<Vec<PathBuf>, Failure> {
        Ok(names(&self.directory)?.iter().rev().map(|name| self.directory.join(name)).collect())
    }

    /// Creates an empty, unpublished backup.
    pub fn stage(&self, attempt: u32) -> Result<PathBuf, Failure> {
        let staged = self.partial.join(attempt.to_string());
        [MANIFESTS, FILES].iter().try_for_each(|part| create_dirs(&staged.join(part)))?;
        Ok(staged)
    }

    /// Completes a staged backup whose files are durable, and returns its final path.
    pub fn publish(&self, staged: &Path, index: &Index) -> Result<PathBuf, Failure> {
        index.write(staged)?;
        [&staged.join(MANIFESTS), &staged.join(FILES), staged].into_iter().try_for_each(sync)?;
        let path = self.directory.join(name_of(index.created_ms));
        fs::rename(staged, &path).map_err(at(&path))?;
        sync(&self.directory)?;
        Ok(path)
    }

    /// Deletes the backups that `keep` newer ones have replaced, counting `newest`, and returns their paths.
    pub fn expire(&self, newest: &Index, keep: usize) -> Result<Vec<PathBuf>, Failure> {
        let older = entries(&self.directory)?.rev().filter(|entry| entry.is_replaced_by(newest));
        let mut expired = Vec::new();
        for Entry { path, name, .. } in older.skip(keep.saturating_sub(1)) {
            let trash = self.partial.join(name);
            fs::rename(&path, &trash).map_err(at(&path))?;
            sync(&self.directory)?;
            fs::remove_dir_all(&trash).map_err(at(&trash))?;
            expired.push(path);
        }
        Ok(expired)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The next writer reports the error if it persists.
        let _ = fs::remove_dir_all(&self.partial);
    }
}

impl Entry {
    /// True for an older, scheduled backup of the same cluster that was neither renamed nor added to.
    fn is_replaced_by(&self, newest: &Index) -> bool {
        let Ok(index) = &self.index else { return false };
        let is_part = |entry: io::Result<fs::DirEntry>| {
            entry.is_ok_and(|entry| PARTS.iter().any(|part| entry.file_name() == *part))
        };
        index.scheduled
            && index.store.cluster_id == newest.store.cluster_id
            && index.created_ms < newest.created_ms
            && self.name == name_of(index.created_ms)
            && fs::read_dir(&self.path).is_ok_and(|mut entries| entries.all(is_part))
    }
}

/// Takes an exclusive `flock` on a file, creating it if necessary. Returns `None` if another process holds it.
pub fn lock_file(path: &Path) -> Result<Option<File>, Failure> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path);
    let file = file.map_err(at(path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(failure(path, error)),
    }
}

#[cfg(test)]
mod tests {
    use meta_api::snapshot::Summary;

    use super::*;

    fn add(writer: &Writer, created_ms: u64, cluster: &str, scheduled: bool) -> (PathBuf, Index) {
        let index = Index {
            created_ms,
            scheduled,
            store: Summary { cluster_id: cluster.into(), ..Summary::default() },
            snapshot_bytes: 0,
            package_bytes: 0,
            packages: Vec::new(),
            missing: Vec::new(),
        };
        (writer.publish(&writer.stage(1).unwrap(), &index).unwrap(), index)
    }

    #[test]
    fn retention_deletes_only_older_scheduled_backups_of_the_same_cluster() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let writer = Writer::lock(dir.path()).unwrap();
        let scheduled = |created_ms| add(&writer, created_ms, "a", true).0;
        let [first, second, annotated, damaged, renamed, linked, kept, future] =
            [1, 2, 3, 4, 5, 6, 20, 99].map(scheduled);
        let (manual, foreign) = (add(&writer, 7, "a", false).0, add(&writer, 8, "b", true).0);
        fs::write(annotated.join("NOTES"), "").unwrap();
        fs::write(damaged.join(INDEX), "{").unwrap();
        let new_name = dir.path().join(name_of(9));
        fs::rename(renamed, &new_name).unwrap();
        fs::rename(&linked, elsewhere.path().join("backup")).unwrap();
        std::os::unix::fs::symlink(elsewhere.path().join("backup"), &linked).unwrap();

        let (newest, index) = add(&writer, 30, "a", true);
        assert_eq!(writer.expire(&index, 2).unwrap(), [second.clone(), first.clone()]);
        assert!(!first.exists() && !second.exists());
        for path in [annotated, damaged, new_name, linked, kept, future, manual, foreign, newest] {
            assert!(path.join(INDEX).exists(), "{}", path.display());
        }
    }

    #[test]
    fn a_directory_resolves_to_its_newest_backup_or_fails() {
        let dir = tempfile::tempdir().unwrap();
        let error = || resolve(dir.path()).unwrap_err().to_string();
        let writer = Writer::lock(dir.path()).unwrap();
        writer.stage(2).unwrap();
        assert!(error().contains("contains no backup"));
        let [older, newer] = [999, 1000].map(|created_ms| add(&writer, created_ms, "a", true).0);
        assert!(newer.ends_with("backup-19700101T000001.000Z"));
        assert_eq!((resolve(dir.path()).unwrap(), resolve(&older).unwrap()), (newer, older));
        let (other, _) = add(&writer, 2000, "b", true);
        assert!(error().contains("several clusters"));
        fs::remove_file(other.join(INDEX)).unwrap();
        assert!(error().contains(&other.join(INDEX).display().to_string()));
    }

    #[test]
    fn a_writer_excludes_others_and_deletes_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let leftover = dir.path().join(PARTIAL).join("1");
        fs::create_dir_all(&leftover).unwrap();
        let writer = Writer::lock(dir.path()).unwrap();
        assert!(!leftover.exists());
        let staged = writer.stage(1).unwrap();
        assert_eq!(Writer::lock(dir.path()).err().unwrap().code, CONFLICT);
        assert!(staged.exists());
        drop(writer);
        assert!(!dir.path().join(PARTIAL).exists());
    }
}
