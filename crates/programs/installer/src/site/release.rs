//! Opens the release that `cluster install` or `cluster upgrade` installs: a package, an archive or its directory.

use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use ctl_client::exit::Failure;
use tempfile::TempDir;

use crate::installation::{Output, absolute_path};

/// The parts of an archive that belong to its release. The others hold a cluster's settings and data.
const PARTS: [&str; 11] = [
    "bin",
    "systemd",
    "integrations",
    "examples",
    "docs",
    "helm",
    "monitoring",
    "LICENSE",
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
];
/// The first bytes of each kind of package, and its name on the hosts.
const PACKAGES: [(&[u8], &str); 2] = [(b"!<arch>\n", "package.deb"), (b"\xED\xAB\xEE\xDB", "package.rpm")];

/// The files of a release.
pub(crate) struct Release {
    /// The file or the directory that the user named.
    pub path: PathBuf,
    /// Covers the names and the content. Two builds may report the same version.
    pub digest: String,
    pub is_package: bool,
    /// Each file, with its name on the hosts.
    files: Vec<(PathBuf, PathBuf)>,
    _unpacked: Option<TempDir>,
}

impl Release {
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let path = absolute_path(path);
        let failed = |error: io::Error| Failure::of_file(&path, error);
        let (is_file, mut start) = (fs::metadata(&path).map_err(failed)?.is_file(), Vec::new());
        if is_file {
            File::open(&path).and_then(|file| file.take(8).read_to_end(&mut start)).map_err(failed)?;
        }
        let package = PACKAGES.iter().find(|(magic, _)| start.starts_with(magic));
        let unpacked = (is_file && package.is_none()).then(|| unpack(&path)).transpose()?;
        let files = match package {
            Some((_, name)) => vec![(path.clone(), name.into())],
            None => files_of_archive(unpacked.as_ref().map_or(&path, TempDir::path), &path)?,
        };
        let mut digest = blake3::Hasher::new();
        for (file, name) in &files {
            let mut content = blake3::Hasher::new();
            File::open(file).and_then(|file| content.update_reader(file).map(drop)).map_err(failed)?;
            digest.update(name.as_os_str().as_encoded_bytes()).update(content.finalize().as_bytes());
        }
        let (digest, is_package) = (digest.finalize().to_string(), package.is_some());
        Ok(Self { path, digest, is_package, files, _unpacked: unpacked })
    }

    /// Writes the files as a tar archive.
    pub(crate) fn pack(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(to);
        self.files.iter().try_for_each(|(file, name)| archive.append_path_with_name(file, name))?;
        archive.finish()
    }
}

fn files_of_archive(root: &Path, named: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Failure> {
    let is_missing = |name: &&str| !root.join("bin").join(name).is_file();
    if let Some(name) = ["metastored", "metactl", "process.sh"].into_iter().find(is_missing) {
        return Err(Failure::usage(format!("{} is not a release: it has no bin/{name}", named.display())));
    }
    let (mut pending, mut files) = (PARTS.map(PathBuf::from).to_vec(), Vec::new());
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        if path.is_dir() {
            let entries = fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            let names =
                entries.map_err(|error| Failure::of_file(&path, error))?.into_iter().map(|it| it.file_name());
            pending
                .extend(names.filter(|it| !it.as_encoded_bytes().starts_with(b".")).map(|it| name.join(it)));
        } else if path.is_file() {
            files.push((path, name));
        }
    }
    files.sort();
    Ok(files)
}

/// Unpacks an archive without its top directory. The system's tar detects the compression.
pub(super) fn unpack(archive: &Path) -> Result<TempDir, Failure> {
    let directory = ctl_client::local::private::temp_dir()
        .map_err(|error| Failure::of_file(&std::env::temp_dir(), error))?;
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=1", "--no-same-owner", "-xpf"])
        .arg(archive)
        .arg("-C")
        .arg(directory.path());
    Output::of(&mut tar, None).into_result().map_err(|failure| Failure::of_file(archive, failure))?;
    Ok(directory)
}
