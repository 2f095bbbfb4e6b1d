//! Reaches a state directory on a file system.
//!
//! Jobs write below it, and the node may have more rights than they have. So each step of a path is opened from the
//! descriptor of its parent, and no symbolic link is followed, even one that appears during an operation.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use job_guard::remove::remove_tree;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};
use tokio_util::sync::CancellationToken;

use super::storage::{Found, Storage, Visitor, interrupted};

/// Flink's deepest files, those of ForSt, are at about half of this depth.
const MAX_DEPTH: usize = 16;
const CHUNK_BYTES: usize = 256 << 10;

pub(super) struct Directory {
    root: File,
    end: CancellationToken,
}

impl Directory {
    pub(crate) fn open(path: &Path, end: CancellationToken) -> io::Result<Self> {
        Ok(Self { root: File::open(path)?, end })
    }

    /// Opens the parent of `path`, and returns it with the last name.
    fn parent<'a>(&self, path: &'a str) -> io::Result<(OwnedFd, &'a str)> {
        self.check_time()?;
        let (parents, name) = path.rsplit_once('/').unwrap_or((".", path));
        let root = self.root.as_fd().try_clone_to_owned()?;
        Ok((parents.split('/').try_fold(root, |parent, step| open(parent, step, OFlags::DIRECTORY))?, name))
    }

    fn check_time(&self) -> io::Result<()> {
        if self.end.is_cancelled() { Err(interrupted()) } else { Ok(()) }
    }

    /// Visits `name` in `parent`, whose relative path is `path`, and all below it.
    fn visit(&self, parent: &OwnedFd, name: &str, path: &str, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.check_time()?;
        let problem = |text: &str| Found::Problem(text.to_owned());
        let metadata = match fs::symlink_metadata(pinned(parent).join(name)) {
            Ok(metadata) => metadata,
            Err(error) => return unreadable(path, &error, visit),
        };
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        let modified_ms = u64::try_from(modified.as_millis()).unwrap_or(u64::MAX);
        if metadata.is_file() {
            return visit(path, Found::File { bytes: metadata.len(), modified_ms });
        } else if !metadata.is_dir() {
            return visit(path, problem("is a symbolic link or a special file"));
        } else if path.split('/').count() > MAX_DEPTH {
            return visit(path, problem("is nested too deeply"));
        }
        visit(path, Found::Directory { modified_ms })?;
        let opened =
            open(parent, name, OFlags::DIRECTORY).and_then(|it| Ok((fs::read_dir(pinned(&it))?, it)));
        let (children, directory) = match opened {
            Ok(opened) => opened,
            Err(error) => return unreadable(path, &error, visit),
        };
        for child in children {
            match child.map(|child| child.file_name().into_string()) {
                Ok(Ok(name)) => self.visit(&directory, &name, &format!("{path}/{name}"), visit)?,
                Ok(Err(name)) => visit(&format!("{path}/{}", name.display()), problem("is not UTF-8"))?,
                Err(error) => return unreadable(path, &error, visit),
            }
        }
        Ok(())
    }
}

/// Flink deletes files during a walk, so a missing one is no problem.
fn unreadable(path: &str, error: &io::Error, visit: &mut Visitor<'_>) -> io::Result<()> {
    match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => visit(path, Found::Problem(format!("is unreadable: {error}"))),
    }
}

fn open(parent: impl AsFd, name: &str, flags: OFlags) -> io::Result<OwnedFd> {
    Ok(openat(parent, name, flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

/// Returns a path that leads to this open directory, whatever has replaced it under its name.
pub(super) fn pinned(directory: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Storage for Directory {
    fn walk(&self, path: &str, visit: &mut Visitor<'_>) -> io::Result<()> {
        unless_missing(self.parent(path).and_then(|(parent, name)| self.visit(&parent, name, path, visit)))
    }

    fn children(&self, path: &str) -> io::Result<Vec<String>> {
        let directory =
            match self.parent(path).and_then(|(parent, name)| open(parent, name, OFlags::DIRECTORY)) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                opened => opened?,
            };
        let children = fs::read_dir(pinned(&directory))?;
        children.map(|child| Ok(child?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn read(&self, path: &str, consume: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        // Opening a FIFO would block otherwise.
        let mut file = File::from(open(parent, name, OFlags::NONBLOCK)?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is not a regular file"));
        }
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            self.check_time()?;
            match file.read(&mut chunk)? {
                0 => return Ok(()),
                count => consume(&chunk[..count])?,
            }
        }
    }

    fn delete_file(&self, path: &str) -> io::Result<()> {
        unless_missing(
            self.parent(path).and_then(|(parent, name)| Ok(unlinkat(parent, name, AtFlags::empty())?)),
        )
    }

    fn delete_tree(&self, path: &str) -> io::Result<()> {
        unless_missing(
            self.parent(path).and_then(|(parent, name)| remove_tree(&pinned(&parent).join(name))),
        )?;
        // The directories of a deployment stay, because its next job may be about to write to them.
        let ancestors = Path::new(path).ancestors().skip(1).filter_map(Path::to_str);
        for ancestor in ancestors.take_while(|ancestor| ancestor.starts_with("runs/")) {
            // This fails unless the directory is empty.
            let _ = self.parent(ancestor).map(|(parent, name)| unlinkat(parent, name, AtFlags::REMOVEDIR));
        }
        Ok(())
    }
}
