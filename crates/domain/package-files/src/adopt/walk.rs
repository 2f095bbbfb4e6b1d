//! Walks a directory and takes a stamp of each entry, without reading any file. It rejects entries that a package may
//! not contain, or that could still be modified after adoption.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::adopt::inspect::InspectError;
use crate::disk::fsx;
use crate::limits::{MAX_DEPTH, MAX_FILES};
use crate::package::error::StoreError;
use crate::package::paths::check_path;

/// What the inspected files will be used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// They become the package in place, so only this node may be able to change them.
    Adopt {
        /// The device of the file system that holds the packages.
        device: u64,
    },
    /// They are copied into a new package.
    Copy,
}

/// Stamps by relative path. The directory itself has the empty path.
pub(crate) type Tree = BTreeMap<String, Stamp>;

/// The metadata that reveals a change to a file or directory without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) is_dir: bool,
    pub(crate) inode: u64,
    pub(crate) mode: u32,
    size: u64,
    modified: (i64, i64),
    pub(crate) changed: (i64, i64),
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        let is_dir = metadata.is_dir();
        Self {
            is_dir,
            inode: metadata.ino(),
            mode: metadata.mode() & 0o7777,
            // A directory's size does not reflect its content.
            size: if is_dir { 0 } else { metadata.len() },
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Clears the fields that `chmod` changes.
    pub(crate) fn ignoring_mode(self) -> Self {
        Self { mode: 0, changed: (0, 0), ..self }
    }
}

/// Joins a relative path to `dir`. The empty path is `dir` itself.
pub(crate) fn at(dir: &Path, path: &str) -> PathBuf {
    if path.is_empty() { dir.into() } else { dir.join(path) }
}

pub(crate) fn missing_as_changed(error: StoreError, path: &str) -> InspectError {
    match error {
        StoreError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            InspectError::Changed { path: path.into() }
        }
        other => other.into(),
    }
}

/// Returns the stamps of `dir` and of everything below it.
pub(crate) fn walk(dir: &Path, purpose: Purpose) -> Result<Tree, InspectError> {
    let metadata = match dir.symlink_metadata() {
        Ok(metadata) => metadata,
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Err(InspectError::Missing(dir.into()));
        }
        Err(e) => return Err(fsx::context("inspect", dir)(e).into()),
    };
    if !metadata.is_dir() {
        return Err(InspectError::Rejected { path: ".".into(), why: "it is not a directory".into() });
    }
    let mut walk =
        Walk { dir, purpose, uid: rustix::process::geteuid().as_raw(), files: 0, seen: Tree::new() };
    walk.visit("", &metadata)?;
    walk.visit_children("", 0)?;
    Ok(walk.seen)
}

struct Walk<'a> {
    dir: &'a Path,
    purpose: Purpose,
    uid: u32,
    files: usize,
    seen: Tree,
}

impl Walk<'_> {
    fn visit_children(&mut self, prefix: &str, depth: usize) -> Result<(), InspectError> {
        let here = at(self.dir, prefix);
        for entry in fsx::read_dir(&here).map_err(|e| missing_as_changed(e, prefix))? {
            let name = entry.file_name();
            let shown = join(prefix, &name.to_string_lossy());
            let Some(name) = name.to_str() else {
                return reject(&shown, "its name is not UTF-8");
            };
            let path = join(prefix, name);
            let metadata = match entry.path().symlink_metadata() {
                Ok(metadata) => metadata,
                Err(e) => return Err(missing_as_changed(fsx::context("inspect", &entry.path())(e), &path)),
            };
            self.visit(&path, &metadata)?;
            if metadata.is_dir() {
                if depth == MAX_DEPTH {
                    return reject(&path, &format!("it is deeper than {MAX_DEPTH} directories"));
                }
                self.visit_children(&path, depth + 1)?;
            }
        }
        Ok(())
    }

    fn visit(&mut self, path: &str, metadata: &Metadata) -> Result<(), InspectError> {
        let kind = metadata.file_type();
        if kind.is_symlink() {
            return reject(path, "it is a symbolic link: replace it with the file itself");
        }
        if !kind.is_dir() && !kind.is_file() {
            return reject(path, "it is neither a regular file nor a directory");
        }
        if kind.is_file() {
            check_path(path).map_err(StoreError::from)?;
            self.files += 1;
            if self.files > MAX_FILES {
                return Err(StoreError::Limit(format!("there are more than {MAX_FILES} files")).into());
            }
        }
        if let Purpose::Adopt { device } = self.purpose {
            self.check_adoptable(path, metadata, device)?;
        }
        self.seen.insert(path.into(), Stamp::of(metadata));
        Ok(())
    }

    /// Checks that an entry can be adopted in place. It must be on the packages' file system, because removal is a
    /// rename. This process must be able to make it read-only, and a file must have no other hard link.
    fn check_adoptable(&self, path: &str, metadata: &Metadata, device: u64) -> Result<(), InspectError> {
        let shown = if path.is_empty() { "." } else { path };
        if metadata.dev() != device {
            return reject(shown, "it is on another file system than the work-dir");
        }
        if self.uid != 0 && metadata.uid() != self.uid {
            let why = format!(
                "user {} owns it, and this node runs as user {}, which cannot make it read-only: chown it, or \
                 register with --from, which copies",
                metadata.uid(),
                self.uid
            );
            return reject(shown, &why);
        }
        if metadata.is_file() && metadata.nlink() > 1 {
            let why = "it has another hard link through which it could be changed: copy it, or register with \
                       --from, which copies";
            return reject(shown, why);
        }
        Ok(())
    }
}

fn join(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.into() } else { format!("{prefix}/{name}") }
}

fn reject<T>(path: &str, why: &str) -> Result<T, InspectError> {
    Err(InspectError::Rejected { path: path.into(), why: why.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_users_files_and_another_file_system_are_rejected_in_place_and_copied() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("x.jar"), "x").unwrap();
        let metadata = dir.path().metadata().unwrap();
        let look = |purpose, uid| {
            let mut walk = Walk { dir: dir.path(), purpose, uid, files: 0, seen: Tree::new() };
            walk.visit_children("", 0).map_err(|e| e.to_string())
        };
        let here = Purpose::Adopt { device: metadata.dev() };
        look(here, metadata.uid()).unwrap();
        let rejected = look(here, metadata.uid() + 1).unwrap_err();
        assert!(rejected.contains("x.jar") && rejected.contains("chown"), "{rejected}");
        let rejected = look(Purpose::Adopt { device: metadata.dev() + 1 }, metadata.uid()).unwrap_err();
        assert!(rejected.contains("another file system"), "{rejected}");
        look(Purpose::Copy, metadata.uid() + 1).unwrap();
    }
}
