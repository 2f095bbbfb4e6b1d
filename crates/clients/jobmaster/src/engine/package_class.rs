//! Finds the entry class of a job that has no JAR of its own among the files of its packages.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use client_runtime::node_api::{class_not_found, sole_holder};
use flink_api::jar::{class_file, holds_class};
use records::record::ExitClass;

use super::failure;
use super::process::{LaunchError, Start, is_jar};

impl Start<'_> {
    /// Returns the JAR that has the entry class, which then counts as the job's JAR. For a class file, it returns the
    /// package's directory.
    pub(super) fn holder_of_entry_class(&self) -> Result<PathBuf, LaunchError> {
        let class = self.job.spec.entry_class.as_deref().unwrap_or_default();
        for package in self.job.libraries() {
            let root = self.package_dir(package)?;
            let found = holders(class, &root, &self.files_of(package)?);
            let found = found.map_err(|error| self.damaged(package, &error.to_string()))?;
            let holder = sole_holder(class, &package.id, &found);
            if let Some(path) = holder.map_err(|text| failure(ExitClass::NoEntryClass, text))? {
                return Ok(if is_jar(Path::new(path)) { root.join(path) } else { root });
            }
        }
        Err(failure(ExitClass::NoEntryClass, class_not_found(class, self.job.libraries())).into())
    }
}

/// Returns those `files` of the package at `root` that are the class or a JAR with it, relative to `root`.
pub(crate) fn holders(class: &str, root: &Path, files: &[PathBuf]) -> io::Result<Vec<String>> {
    let (wanted, mut found) = (class_file(class), Vec::new());
    for file in files {
        let path = file.strip_prefix(root).unwrap_or(file).to_string_lossy();
        if path == wanted || (is_jar(file) && holds_class(File::open(file)?, class) == Some(true)) {
            found.push(path.into_owned());
        }
    }
    Ok(found)
}
