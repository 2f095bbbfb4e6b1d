//! Copies the files of a run into the working directory of an attempt.
//!
//! A program can tell a symbolic link from a file, and could change its package through a hard link. So each attempt gets
//! copies of its own, which share their blocks with the package where the file system has reflinks. The job guard deletes
//! the unchanged ones when the attempt ends.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, lchown};
use std::path::{Path, PathBuf};

use job_guard::copies::CopiedFile;
use job_guard::remove::remove_tree;
use records::record::ExitClass;
use server_runtime::ByteSize;
use tokio_util::sync::CancellationToken;

use super::failure;
use super::process::{LaunchError, Start};

/// The bytes that are copied between two checks of the free space and of the request to stop.
const CHUNK_BYTES: u64 = 32 << 20;

impl Start<'_> {
    /// Empties the working directory of a job that has files. An earlier job of the same id may have left files and links.
    pub(crate) fn clear_for_files(&self) -> Result<(), LaunchError> {
        if self.job.file_packages().is_empty() {
            return Ok(());
        }
        remove_tree(&self.dir.current_dir()).map_err(|error| self.cannot_copy(&error))
    }

    /// Call it after the sandbox is prepared, which gives the directory to the job's user. A failure leaves no copy.
    pub(crate) fn copy_files(&self, stop: &CancellationToken) -> Result<(), LaunchError> {
        if self.job.file_packages().is_empty() {
            return Ok(());
        }
        self.copy_packages(stop).inspect_err(|_| drop(remove_tree(&self.dir.current_dir())))
    }

    fn copy_packages(&self, stop: &CancellationToken) -> Result<(), LaunchError> {
        let (to, min_free) = (self.dir.current_dir(), self.options.config.min_free);
        let copier = self.dir.create().and_then(|()| Copier::new(&to, min_free, stop));
        let mut copier = copier.map_err(|error| self.cannot_copy(&error))?;
        for package in BTreeSet::from_iter(self.job.file_packages()) {
            // This reports a damaged copy, which is then repaired.
            self.files_of(package)?;
            copier.copy_tree(&self.package_dir(package)?, Path::new("")).map_err(|error| match error {
                CopyError::Taken(path) => {
                    let (path, package_id) = (path.display(), &package.id);
                    let text = format!(
                        "files: {path} of package {package_id} has the path of another file of the run"
                    );
                    failure(ExitClass::BadConfiguration, text).into()
                }
                CopyError::Disk(error) => self.cannot_copy(&error),
            })?;
        }
        self.dir.note_copies(&copier.copied).map_err(|error| self.cannot_copy(&error))
    }

    fn cannot_copy(&self, error: &io::Error) -> LaunchError {
        let text = format!("node {} failed to copy the job's files: {error}", self.options.name);
        LaunchError::Secrets(failure(ExitClass::CannotStart, text))
    }
}

#[derive(Debug, thiserror::Error)]
enum CopyError {
    /// Something else has this path in the working directory.
    #[error("{} exists", .0.display())]
    Taken(PathBuf),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// Copies packages into one directory. It creates only new entries, and so never writes through a link.
struct Copier<'a> {
    to: &'a Path,
    /// The metadata of `to`, whose owner gets the copies.
    owner: Metadata,
    min_free: ByteSize,
    stop: &'a CancellationToken,
    copied: Vec<CopiedFile>,
}

impl<'a> Copier<'a> {
    fn new(to: &'a Path, min_free: ByteSize, stop: &'a CancellationToken) -> io::Result<Self> {
        Ok(Self { to, owner: to.metadata()?, min_free, stop, copied: Vec::new() })
    }

    /// Copies the content of `directory` in the package at `root`. Packages can share a directory.
    fn copy_tree(&mut self, root: &Path, directory: &Path) -> Result<(), CopyError> {
        for entry in fs::read_dir(root.join(directory))? {
            let entry = entry?;
            let (path, kind) = (directory.join(entry.file_name()), entry.file_type()?);
            let target = self.to.join(&path);
            match target.symlink_metadata() {
                Ok(found) if found.is_dir() && kind.is_dir() => {}
                Ok(_) => return Err(CopyError::Taken(path)),
                Err(_) if kind.is_dir() => {
                    fs::create_dir(&target)?;
                    lchown(&target, Some(self.owner.uid()), Some(self.owner.gid()))?;
                }
                Err(_) if kind.is_file() => {
                    let copy = self.copy_file(&entry.path(), &target)?;
                    self.copied.push(CopiedFile::new(path.clone(), &copy));
                }
                // No package has links or special files, so this one was added on the node.
                Err(_) => {}
            }
            if kind.is_dir() {
                self.copy_tree(root, &path)?;
            }
        }
        Ok(())
    }

    fn copy_file(&self, from: &Path, to: &Path) -> io::Result<Metadata> {
        let source = File::open(from)?;
        let original = source.metadata()?;
        let mut copy = File::options().write(true).create_new(true).mode(0o600).open(to)?;
        for offset in (0..original.len()).step_by(CHUNK_BYTES as usize) {
            if self.stop.is_cancelled() {
                return Err(io::Error::other("the job is stopping"));
            }
            let bytes = CHUNK_BYTES.min(original.len() - offset);
            self.check_free_space(&copy, bytes)?;
            // Between two files this is `copy_file_range`, which makes a reflink where it can.
            io::copy(&mut (&source).take(bytes), &mut copy)?;
        }
        // The package's time is in the past, so even the job's first write changes it.
        copy.set_modified(original.modified()?)?;
        copy.set_permissions(Permissions::from_mode(if original.mode() & 0o100 == 0 {
            0o644
        } else {
            0o755
        }))?;
        fchown(&copy, Some(self.owner.uid()), Some(self.owner.gid()))?;
        copy.metadata()
    }

    /// Checks one chunk and not the total, because reflinks take no space.
    fn check_free_space(&self, file: &File, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Some file systems report no size.
        if disk.f_blocks == 0 || free.saturating_sub(self.min_free.0) >= bytes {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "they would leave less than icp.min-free ({}) on its disk",
            self.min_free
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, symlink};

    use super::*;

    /// Copies a package with the file `conf/a` into `to`.
    fn copy(to: &Path, min_free: u64, stop: &CancellationToken) -> Result<(), CopyError> {
        let package = tempfile::tempdir().unwrap();
        fs::create_dir(package.path().join("conf")).unwrap();
        fs::write(package.path().join("conf/a"), "a").unwrap();
        Copier::new(to, ByteSize(min_free), stop).unwrap().copy_tree(package.path(), Path::new(""))
    }

    #[test]
    fn a_file_of_several_chunks_is_copied_whole() {
        let (package, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        File::create(package.path().join("a")).unwrap().write_all_at(b"seam", CHUNK_BYTES - 2).unwrap();
        let stop = CancellationToken::new();
        Copier::new(to.path(), ByteSize(0), &stop).unwrap().copy_tree(package.path(), Path::new("")).unwrap();
        let copy = fs::read(to.path().join("a")).unwrap();
        assert_eq!(&copy[CHUNK_BYTES as usize - 3..], b"\0seam");
    }

    #[test]
    fn nothing_is_written_through_a_link() {
        for link in ["conf", "conf/a"] {
            let (to, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let target = if link == "conf" { outside.path().to_owned() } else { outside.path().join("a") };
            fs::create_dir_all(to.path().join(link).parent().unwrap()).unwrap();
            symlink(target, to.path().join(link)).unwrap();
            let error = copy(to.path(), 0, &CancellationToken::new()).unwrap_err();
            assert_eq!(error.to_string(), format!("{link} exists"));
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn a_copy_ends_at_the_disks_reserve_and_when_its_job_stops() {
        let stop = CancellationToken::new();
        let error_with = |min_free| copy(tempfile::tempdir().unwrap().path(), min_free, &stop).unwrap_err();
        assert!(error_with(u64::MAX).to_string().contains("less than icp.min-free"));
        stop.cancel();
        assert_eq!(error_with(0).to_string(), "the job is stopping");
    }
}
