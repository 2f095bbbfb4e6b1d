//! Deletes the copies of a run's files that an ended attempt has not changed.
//!
//! The package still has their content. Kept with each attempt, they would push the output of other jobs off the disk.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A file that the node has copied into the working directory, as it was before the program started.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFile {
    /// Relative to the working directory.
    path: PathBuf,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    /// A program can restore the time of modification, but not this one.
    changed: (i64, i64),
}

impl CopiedFile {
    /// Describes the file at `path`, which is relative to the working directory.
    pub fn new(path: PathBuf, file: &Metadata) -> Self {
        Self {
            path,
            inode: file.ino(),
            bytes: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        }
    }

    /// The attempt must have no process, which could replace a directory with a link after it was checked.
    pub(crate) fn remove_if_unchanged(&self, current_dir: &Path) {
        let is_directory =
            |path: &Path| current_dir.join(path).symlink_metadata().is_ok_and(|it| it.is_dir());
        let path = current_dir.join(&self.path);
        let has_no_link = current_dir.symlink_metadata().is_ok_and(|it| it.is_dir())
            && self.path.ancestors().skip(1).all(is_directory);
        if has_no_link
            && path.symlink_metadata().is_ok_and(|file| Self::new(self.path.clone(), &file) == *self)
        {
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::symlink;
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::spec::AttemptDir;

    #[test]
    fn only_unchanged_copies_in_the_working_directory_end_with_the_attempt() {
        let (attempt, names) = (tempfile::tempdir().unwrap(), ["conf/same", "conf/rewritten", "moved/same"]);
        let dir = AttemptDir::at(attempt.path());
        let path = |name: &str| dir.current_dir().join(name);
        let copies = names.map(|name| {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "old").unwrap();
            File::open(path(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            CopiedFile::new(name.into(), &path(name).metadata().unwrap())
        });
        dir.note_copies(&copies).unwrap();
        // A file system's clock may advance only once in 10 ms.
        std::thread::sleep(Duration::from_millis(20));
        fs::write(path("conf/rewritten"), "new").unwrap();
        File::open(path("conf/rewritten")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        fs::rename(path("moved"), attempt.path().join("outside")).unwrap();
        symlink("../outside", path("moved")).unwrap();
        dir.remove_launch_files();
        assert_eq!(names.map(|name| path(name).exists()), [false, true, true]);
    }
}
