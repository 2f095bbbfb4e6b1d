//! Opens and lists the entries of a working directory, which its job may change at any moment.
//!
//! The node may be root, so it must read only what the job could have copied itself. Each component is opened relative to
//! its parent's descriptor, and never through a link. The opened descriptor is then checked, because the name may refer to
//! something else by now. An entry must belong to the owner of the working directory, which excludes hard links to the
//! files of others.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rest_types::{WorkFile, WorkFileKind, WorkPath};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, fstat, open, openat, statat};
use rustix::io::Errno;

/// `NONBLOCK` keeps a FIFO or a file lease from blocking the open.
const FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

/// Why a path cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TreeError {
    /// The component with this name is not of the kind that the path needs.
    WrongKind(String, WorkFileKind),
    Os(Errno),
}

impl From<Errno> for TreeError {
    fn from(errno: Errno) -> Self {
        Self::Os(errno)
    }
}

/// Some entries of a directory.
pub(super) struct Page {
    pub entries: Vec<WorkFile>,
    /// The file system's position of the next entry.
    pub next: Option<i64>,
}

/// An open working directory.
pub(super) struct Tree {
    root: OwnedFd,
    /// The job's user.
    uid: u32,
}

impl Tree {
    /// A job without a sandbox can replace `root` itself with a link.
    pub(crate) fn open(root: &Path) -> Result<Self, TreeError> {
        let root = open(root, FLAGS | OFlags::DIRECTORY, Mode::empty())?;
        Ok(Self { uid: fstat(&root)?.st_uid, root })
    }

    /// Returns a regular file, and its current size.
    pub(crate) fn file(&self, path: &WorkPath) -> Result<(File, u64), TreeError> {
        let (parent, name) = path.split();
        let name = if name.is_empty() { "." } else { name };
        let (file, stat) = self.child(self.directory(&parent)?, name, WorkFileKind::File)?;
        Ok((file.into(), length(&stat)))
    }

    /// Lists up to `limit` entries of a directory from the position `cursor`. Any other path lists itself.
    pub(crate) fn list(&self, path: &WorkPath, cursor: i64, limit: usize) -> Result<Page, TreeError> {
        let (parent, name) = path.split();
        if !name.is_empty() {
            let entry = self.entry(self.directory(&parent)?, &parent, name.as_ref())?;
            if entry.kind != WorkFileKind::Directory {
                return Ok(Page { entries: vec![entry], next: None });
            }
        }
        let directory = self.directory(path)?;
        let mut reader = Dir::read_from(&directory)?;
        reader.seek(cursor)?;
        let (mut page, mut position) = (Page { entries: Vec::new(), next: None }, cursor);
        for found in reader {
            let found = found?;
            let name = OsStr::from_bytes(found.file_name().to_bytes());
            if name != "." && name != ".." {
                if page.entries.len() == limit {
                    page.next = Some(position);
                    break;
                }
                match self.entry(&directory, path, name) {
                    Ok(entry) => page.entries.push(entry),
                    // The job has deleted it meanwhile.
                    Err(Errno::NOENT) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
            position = found.offset();
        }
        Ok(page)
    }

    fn directory(&self, path: &WorkPath) -> Result<OwnedFd, TreeError> {
        let root = openat(&self.root, ".", FLAGS, Mode::empty())?;
        path.names().try_fold(root, |parent, name| Ok(self.child(parent, name, WorkFileKind::Directory)?.0))
    }

    fn child(&self, parent: OwnedFd, name: &str, wanted: WorkFileKind) -> Result<(OwnedFd, Stat), TreeError> {
        let check = |stat: Stat| match self.kind(&stat) {
            kind if kind == wanted => Ok(stat),
            kind => Err(TreeError::WrongKind(name.to_owned(), kind)),
        };
        // Opening a device or a FIFO has effects of its own.
        check(statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?)?;
        let child = openat(&parent, name, FLAGS, Mode::empty())?;
        let stat = check(fstat(&child)?)?;
        Ok((child, stat))
    }

    fn entry(&self, directory: impl AsFd, path: &WorkPath, name: &OsStr) -> Result<WorkFile, Errno> {
        let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = if name.to_str().is_some() { self.kind(&stat) } else { WorkFileKind::InvalidName };
        Ok(WorkFile {
            path: Path::new(path.as_str()).join(name).to_string_lossy().into_owned(),
            kind,
            size: if kind == WorkFileKind::File { length(&stat) } else { 0 },
            modified_at_ms: u64::try_from(stat.st_mtime).unwrap_or(0).saturating_mul(1000),
        })
    }

    fn kind(&self, stat: &Stat) -> WorkFileKind {
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Symlink => WorkFileKind::Link,
            FileType::RegularFile | FileType::Directory if stat.st_uid != self.uid => WorkFileKind::Foreign,
            FileType::RegularFile => WorkFileKind::File,
            FileType::Directory => WorkFileKind::Directory,
            _ => WorkFileKind::Special,
        }
    }
}

fn length(stat: &Stat) -> u64 {
    stat.st_size.try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::io::read_to_string;
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, RenameFlags, mknodat, renameat_with};

    use super::*;

    fn read(tree: &Tree, path: &str) -> Result<String, TreeError> {
        tree.file(&path.parse().unwrap()).map(|(file, _)| read_to_string(file).unwrap())
    }

    #[test]
    fn a_file_of_another_user_and_a_linked_working_directory_are_not_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a"), "text").unwrap();
        symlink(dir.path(), dir.path().join("link")).unwrap();
        assert!(Tree::open(&dir.path().join("link")).is_err());
        let mut tree = Tree::open(dir.path()).unwrap();
        assert_eq!(read(&tree, "a"), Ok("text".to_owned()));
        tree.uid += 1;
        assert_eq!(read(&tree, "a"), Err(TreeError::WrongKind("a".into(), WorkFileKind::Foreign)));
    }

    #[test]
    fn a_link_or_a_fifo_that_replaces_an_entry_during_a_read_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for (directory, text) in [("cwd/out", "inside"), ("other", "outside")] {
            fs::create_dir_all(at(directory)).unwrap();
            fs::write(at(directory).join("a"), text).unwrap();
        }
        ["cwd/b", "cwd/c"].iter().for_each(|path| fs::write(at(path), "inside").unwrap());
        symlink(at("other"), at("cwd/out-link")).unwrap();
        symlink(at("other/a"), at("cwd/b-link")).unwrap();
        mknodat(CWD, at("cwd/c-fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        let tree = Tree::open(&at("cwd")).unwrap();
        std::thread::scope(|scope| {
            let pairs = [("cwd/out", "cwd/out-link"), ("cwd/b", "cwd/b-link"), ("cwd/c", "cwd/c-fifo")];
            let job = scope.spawn(move || {
                for (one, other) in pairs.into_iter().cycle().take(30_000) {
                    renameat_with(CWD, at(one), CWD, at(other), RenameFlags::EXCHANGE).unwrap();
                }
            });
            while !job.is_finished() {
                for text in ["out/a", "b", "c"].iter().filter_map(|path| read(&tree, path).ok()) {
                    assert_eq!(text, "inside");
                }
            }
        });
        assert_eq!(read(&tree, "out/a"), Ok("inside".to_owned()));
    }

    #[test]
    fn the_pages_of_a_directory_have_each_entry_once() {
        let dir = tempfile::tempdir().unwrap();
        let names = BTreeSet::from_iter((0..21).map(|number| number.to_string()));
        names.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        let (tree, mut cursor, mut listed) = (Tree::open(dir.path()).unwrap(), Some(0), Vec::new());
        for _ in 0..3 {
            let page = tree.list(&WorkPath::default(), cursor.unwrap(), 7).unwrap();
            listed.extend(page.entries.into_iter().map(|entry| entry.path));
            cursor = page.next;
        }
        listed.sort();
        assert_eq!((listed, cursor), (Vec::from_iter(names), None));
    }
}
