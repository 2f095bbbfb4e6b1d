//! Opens the release that `cluster upgrade` installs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::commands::cluster::installation::{Output, absolute_path};
use crate::exit::Failure;

/// The files in the `bin/` of a release.
pub struct Release {
    /// The archive or the directory that the user named.
    pub path: PathBuf,
    /// Covers the names and the content. Two builds may report the same version.
    pub digest: String,
    files: Vec<PathBuf>,
    _unpacked: Option<TempDir>,
}

impl Release {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let path = absolute_path(path);
        let failed = |error: io::Error| Failure::of_file(&path, error);
        let unpacked = fs::metadata(&path).map_err(failed)?.is_file().then(|| unpack(&path)).transpose()?;
        let bin = unpacked.as_ref().map_or(path.as_path(), TempDir::path).join("bin");
        if let Some(name) =
            ["metastored", "metactl", "process.sh"].into_iter().find(|name| !bin.join(name).is_file())
        {
            return Err(Failure::usage(format!("{} is not a release: it has no bin/{name}", path.display())));
        }
        let entries = fs::read_dir(&bin).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)?;
        let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
        let mut files: Vec<_> = visible.map(fs::DirEntry::path).filter(|file| file.is_file()).collect();
        files.sort();
        let mut digest = blake3::Hasher::new();
        for file in &files {
            let mut content = blake3::Hasher::new();
            File::open(file).and_then(|file| content.update_reader(file).map(drop)).map_err(failed)?;
            digest
                .update(file.file_name().unwrap_or_default().as_encoded_bytes())
                .update(content.finalize().as_bytes());
        }
        Ok(Self { digest: digest.finalize().to_string(), path, files, _unpacked: unpacked })
    }

    /// Writes the files as a tar archive.
    pub fn pack(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(to);
        for file in &self.files {
            archive.append_path_with_name(file, file.file_name().unwrap_or_default())?;
        }
        archive.finish()
    }
}

/// Unpacks an archive without its top directory. The system's tar detects the compression.
fn unpack(archive: &Path) -> Result<TempDir, Failure> {
    let directory = tempfile::tempdir().map_err(|error| Failure::of_file(&std::env::temp_dir(), error))?;
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=1", "--no-same-owner", "-xpf"])
        .arg(archive)
        .arg("-C")
        .arg(directory.path());
    Output::of(&mut tar, None).into_result().map_err(|failure| Failure::of_file(archive, failure))?;
    Ok(directory)
}
