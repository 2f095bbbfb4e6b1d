//! Puts the files of a run into the working directory of an attempt.
//!
//! Each file is a link into its package, so a start copies nothing. Directories are real, so that packages can share one.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use records::record::ExitClass;

use super::failure;
use super::process::{LaunchError, Start};

impl Start<'_> {
    /// Call it after the sandbox is prepared, which empties the directory and gives it to the job's user.
    pub(super) fn link_files(&self) -> Result<(), LaunchError> {
        for package in BTreeSet::from_iter(self.job.file_packages()) {
            // This reports a damaged copy, which is then repaired.
            self.files_of(package)?;
            let root = self.package_dir(package)?;
            let linked = self.dir.create().and_then(|()| link_tree(&root, &self.dir.current_dir()));
            let taken = linked.map_err(|error| {
                let text = format!("node {} failed to link the job's files: {error}", self.options.name);
                LaunchError::Secrets(failure(ExitClass::CannotStart, text))
            })?;
            if let Some(path) = taken {
                let name = path.strip_prefix(&root).unwrap_or(&path).display();
                let text = format!(
                    "files: {name} of package {} has the path of another file of the run",
                    package.unit
                );
                return Err(failure(ExitClass::BadConfiguration, text).into());
            }
        }
        Ok(())
    }
}

/// Returns the first entry whose place in `to` is taken.
fn link_tree(from: &Path, to: &Path) -> io::Result<Option<PathBuf>> {
    let owner = to.metadata()?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target, is_directory) =
            (entry.path(), to.join(entry.file_name()), entry.file_type()?.is_dir());
        match target.symlink_metadata() {
            Ok(found) if found.is_dir() && is_directory => {}
            // An earlier job of the same id has left it.
            Ok(_) if target.read_link().is_ok_and(|linked| linked == source) => {}
            Ok(_) => return Ok(Some(source)),
            Err(_) if is_directory => {
                fs::create_dir(&target)?;
                lchown(&target, Some(owner.uid()), Some(owner.gid()))?;
            }
            Err(_) => symlink(&source, &target)?,
        }
        if is_directory && let Some(taken) = link_tree(&source, &target)? {
            return Ok(Some(taken));
        }
    }
    Ok(None)
}
