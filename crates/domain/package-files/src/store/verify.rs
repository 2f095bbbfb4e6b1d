//! Verifies a published package against its manifest.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::disk::fsx;
use crate::package::error::StoreError;
use crate::package::manifest::{FileEntry, Manifest};
use crate::package::modes::is_executable;
use crate::store::PackageStore;

/// The result of verifying one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum FileState {
    /// The file matches the manifest.
    Ok,
    /// The file does not exist.
    Missing,
    /// Not in the manifest.
    Extra,
    /// The content, the executable bit or the file type differs.
    Corrupt,
    /// It cannot be read.
    Unreadable,
}

impl FileState {
    /// The state's name, as in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Missing => "MISSING",
            Self::Extra => "EXTRA",
            Self::Corrupt => "CORRUPT",
            Self::Unreadable => "UNREADABLE",
        }
    }
}

/// The state of every file, by path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VerifyReport {
    /// The state of each file and empty directory, by relative path.
    pub files: BTreeMap<String, FileState>,
}

impl VerifyReport {
    /// True if every file is as published and there is no other.
    pub fn is_clean(&self) -> bool {
        self.damage().next().is_none()
    }

    /// Returns the entries whose state is not [`FileState::Ok`], in path order.
    pub fn damage(&self) -> impl Iterator<Item = (&str, FileState)> {
        let bad = self.files.iter().filter(|(_, state)| **state != FileState::Ok);
        bad.map(|(path, state)| (path.as_str(), *state))
    }
}

impl PackageStore {
    /// Hashes every file of a published package, and also reports extra files.
    pub fn verify(&self, name: &str, version: &str) -> Result<VerifyReport, StoreError> {
        let Some(descriptor) = self.installed(name, version)? else {
            return Err(StoreError::Absent { name: name.into(), version: version.into() });
        };
        verify_tree(&self.layout().package(name, version)?, &descriptor.manifest)
    }

    /// Checks a published package at the cost of one `stat` a file: only files that were modified since publication are
    /// hashed. It misses bit rot and extra files. `None` if the package is not here.
    pub fn quick_verify(&self, name: &str, version: &str) -> Result<Option<VerifyReport>, StoreError> {
        let Some(descriptor) = self.installed(name, version)? else { return Ok(None) };
        let path = self.layout().descriptor(name, version)?;
        let published = path.metadata().and_then(|m| m.modified()).map_err(fsx::context("inspect", &path))?;
        Ok(Some(verify_listed(&self.layout().package(name, version)?, &descriptor.manifest, Some(published))))
    }

    /// Verifies the copy that `op` published against the caller's manifest instead of the local descriptor. Returns
    /// `None` if this node has no copy from `op`. A copy that is replaced during the check is verified again.
    pub fn verify_against(
        &self,
        name: &str,
        version: &str,
        op: &str,
        manifest: &Manifest,
    ) -> Result<Option<VerifyReport>, StoreError> {
        let published = || Ok::<_, StoreError>(self.installed(name, version)?.filter(|d| d.op == op));
        let dir = self.layout().package(name, version)?;
        loop {
            let Some(before) = published()? else { return Ok(None) };
            let report = verify_tree(&dir, manifest);
            match published()? {
                None => return Ok(None),
                Some(after) if after.inode == before.inode => return report.map(Some),
                // A different inode means that a repair replaced the copy.
                Some(_) => {}
            }
        }
    }
}

pub(crate) fn verify_tree(dir: &Path, manifest: &Manifest) -> Result<VerifyReport, StoreError> {
    let mut report = verify_listed(dir, manifest, None);
    add_extras(dir, "", &mut report)?;
    Ok(report)
}

/// Checks what the manifest lists. Files last modified before `trusted_before` are not hashed.
fn verify_listed(dir: &Path, manifest: &Manifest, trusted_before: Option<SystemTime>) -> VerifyReport {
    let mut report = VerifyReport::default();
    let modes = manifest.modes();
    for file in manifest.files() {
        // Files that were registered without modes keep whichever they had.
        let executable = (!modes.is_empty()).then(|| modes.executables.contains(&file.path));
        let state = file_state(&dir.join(&file.path), file, executable, trusted_before);
        report.files.insert(file.path.clone(), state);
    }
    for directory in &modes.directories {
        let state = match dir.join(directory).symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => FileState::Ok,
            Ok(_) => FileState::Corrupt,
            Err(_) => FileState::Missing,
        };
        report.files.insert(directory.clone(), state);
    }
    report
}

fn file_state(
    path: &Path,
    file: &FileEntry,
    executable: Option<bool>,
    trusted_before: Option<SystemTime>,
) -> FileState {
    let Ok(metadata) = path.symlink_metadata() else { return FileState::Missing };
    let wrong_mode = executable.is_some_and(|executable| executable != is_executable(&metadata));
    if !metadata.is_file() || metadata.len() != file.size || wrong_mode {
        return FileState::Corrupt;
    }
    if metadata.modified().ok().zip(trusted_before).is_some_and(|(modified, before)| modified < before) {
        return FileState::Ok;
    }
    match fsx::hash_file(path) {
        Ok((size, hash)) if size == file.size && hash == file.blake3 => FileState::Ok,
        Ok(_) => FileState::Corrupt,
        Err(_) => FileState::Unreadable,
    }
}

fn add_extras(dir: &Path, prefix: &str, report: &mut VerifyReport) -> Result<(), StoreError> {
    for entry in fsx::read_dir(dir)? {
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        // `file_type` does not follow symbolic links, so a link is reported as an extra file.
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            add_extras(&entry.path(), &format!("{path}/"), report)?;
        } else {
            report.files.entry(path).or_insert(FileState::Extra);
        }
    }
    Ok(())
}
