//! Locks the cluster directory and changes its files atomically.
//!
//! A change is written to `.staging` and synced. Renaming that to `.commit` commits it, and its files are then moved
//! into place. Opening the directory discards a leftover `.staging` and completes a leftover `.commit`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ctl_client::exit::{CONFLICT, Failure};

use super::location::Location;
use super::state::{self, State};

const STAGING: &str = ".staging";
const COMMIT: &str = ".commit";

/// A file of a change. Its mode is 0600, unless it is a certificate or a CRL.
pub(crate) struct NewFile {
    /// Relative to the cluster directory.
    pub path: String,
    pub content: String,
}

/// A cluster directory, locked against other commands.
pub struct Directory {
    path: PathBuf,
    lock: File,
}

impl Directory {
    /// Creates the directory, or accepts an empty one.
    pub(crate) fn create(location: &Location) -> Result<Self, Failure> {
        let path = location.new_path()?;
        create_private(&path).map_err(|error| Failure::of_file(&path, error))?;
        let directory = Self::lock(&path).map_err(|error| Failure::of_file(&path, error))?;
        let mut entries = fs::read_dir(&path).map_err(|error| Failure::of_file(&path, error))?;
        if entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
            return Ok(directory);
        }
        let reason = match path.join(state::FILE).exists() {
            true => {
                "already contains a cluster: use 'cluster add-host' or 'cluster cert', or name another --dir"
            }
            false => "is not empty: name a new directory with --dir",
        };
        Err(Failure::new(CONFLICT, format!("{} {reason}", path.display())))
    }

    /// Opens an existing cluster directory.
    pub(crate) fn open(location: &Location) -> Result<(Self, State), Failure> {
        let path = location.path()?;
        let opened =
            Self::lock(&path).and_then(|directory| Ok((directory, fs::read(path.join(state::FILE))?)));
        let (directory, bytes) = opened.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::not_found(format!(
                "{} is not a cluster directory: name it with --dir, or run 'metactl cluster init'",
                path.display()
            )),
            _ => Failure::of_file(&path, error),
        })?;
        let state =
            State::parse(&bytes).map_err(|reason| Failure::of_file(&path.join(state::FILE), reason))?;
        Ok((directory, state))
    }

    fn lock(path: &Path) -> io::Result<Self> {
        let directory = Self { path: path.to_owned(), lock: File::open(path)? };
        directory.lock.lock()?;
        // A directory that is not ours may have entries of the same names.
        let is_ours = path.join(state::FILE).exists() || path.join(COMMIT).join(state::FILE).exists();
        if is_ours && path.join(COMMIT).exists() {
            directory.complete()?;
        }
        if path.join(STAGING).exists() && (is_ours || fs::read_dir(path)?.count() == 1) {
            fs::remove_dir_all(path.join(STAGING))?;
        }
        Ok(directory)
    }

    /// The directory that is locked.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn read(&self, file: &str) -> Result<String, Failure> {
        let path = self.path.join(file);
        fs::read_to_string(&path).map_err(|error| Failure::of_file(&path, error))
    }

    /// Like [`Self::read`], for a file that may be missing.
    pub(crate) fn read_if_present(&self, file: &str) -> Result<Option<String>, Failure> {
        match self.path.join(file).try_exists() {
            Ok(false) => Ok(None),
            _ => self.read(file).map(Some),
        }
    }

    /// Writes `files`, which include [`state::FILE`].
    pub(crate) fn commit(&self, files: &[NewFile]) -> Result<(), Failure> {
        self.stage(files).and_then(|()| self.decide()).and_then(|()| self.complete()).map_err(|error| {
            Failure::of_file(
                &self.path,
                format!("{error}; correct this, then check the result with 'cluster cert list'"),
            )
        })
    }

    fn stage(&self, files: &[NewFile]) -> io::Result<()> {
        let staging = self.path.join(STAGING);
        for NewFile { path, content } in files {
            let path = staging.join(path);
            create_private(path.parent().unwrap_or(&staging))?;
            let mode =
                if path.extension().is_some_and(|end| end == "crt" || end == "pem") { 0o644 } else { 0o600 };
            let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
            file.write_all(content.as_bytes())?;
        }
        sync_tree(&staging)
    }

    fn decide(&self) -> io::Result<()> {
        fs::rename(self.path.join(STAGING), self.path.join(COMMIT))?;
        self.lock.sync_all()
    }

    fn complete(&self) -> io::Result<()> {
        merge(&self.path.join(COMMIT), &self.path)
    }
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

/// Moves the content of `from` into `to`. Existing directories stay, because jobs may have mounts over them.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()? {
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() && target.exists() {
            merge(&entry.path(), &target)?;
        } else {
            fs::rename(entry.path(), target)?;
        }
    }
    File::open(to)?.sync_all()?;
    fs::remove_dir(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(content: &str) -> [NewFile; 3] {
        [state::FILE, "users/a/tls.key", "users/a/tls.crt"]
            .map(|path| NewFile { path: path.to_owned(), content: content.to_owned() })
    }

    fn contents_after_reopening(path: &Path) -> [String; 3] {
        let directory = Directory::lock(path).unwrap();
        assert!(!path.join(STAGING).exists() && !path.join(COMMIT).exists());
        change("").map(|file| directory.read(&file.path).unwrap())
    }

    #[test]
    fn an_interrupted_change_is_discarded_or_completed() {
        let temporary = tempfile::tempdir().unwrap();
        let (path, location) = (temporary.path(), Location::at(temporary.path()));
        Directory::create(&location).unwrap().stage(&change("lost")).unwrap();
        Directory::create(&location).unwrap().commit(&change("old")).unwrap();

        Directory::lock(path).unwrap().stage(&change("lost")).unwrap();
        assert_eq!(contents_after_reopening(path), ["old"; 3]);

        let directory = Directory::lock(path).unwrap();
        directory.stage(&change("new")).and_then(|()| directory.decide()).unwrap();
        fs::rename(path.join(COMMIT).join("users/a/tls.key"), path.join("users/a/tls.key")).unwrap();
        drop(directory);
        assert_eq!(contents_after_reopening(path), ["new"; 3]);
    }
}
