//! Finds the cluster directory, and remembers it for the user's later commands.

use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::exit::Failure;
use rustix::fs::{Access, access};
use server_runtime::config::expand_path;

use super::state;

const VARIABLE: &str = "METASTORE_SECURE_DIR";

/// The flag that names the cluster directory.
#[derive(Debug, Args)]
pub struct Location {
    /// Cluster directory. It holds the CA's key, so keep it off the servers [default: secure/ in the unpacked archive,
    /// or else ~/.local/share/metastore/cluster]
    #[arg(long, env = VARIABLE, value_parser = expand_path)]
    dir: Option<PathBuf>,
}

impl Location {
    pub(crate) fn at(path: &Path) -> Self {
        Self { dir: Some(path.to_owned()) }
    }

    /// The location for a command that has no `--dir`.
    pub fn of_environment() -> Self {
        Self { dir: std::env::var(VARIABLE).ok().and_then(|path| expand_path(&path).ok()) }
    }

    /// The directory, unless it is the default.
    pub(crate) fn named(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    /// The path of an existing directory.
    pub fn path(&self) -> Result<PathBuf, Failure> {
        self.resolve(|own| own.exists())
    }

    /// The path for a new directory. Users cannot write to a package's files, and often not to an archive.
    pub(super) fn new_path(&self) -> Result<PathBuf, Failure> {
        let is_packaged =
            std::env::current_exe().is_ok_and(|program| program == Path::new("/usr/bin/metactl"));
        let is_read_only = home().exists() && access(home(), Access::WRITE_OK).is_err();
        self.resolve(|_| is_packaged || is_read_only)
    }

    /// Takes the named directory, or else the archive's if that exists, or else the user's own if `prefers_own`.
    fn resolve(&self, prefers_own: impl FnOnce(&Path) -> bool) -> Result<PathBuf, Failure> {
        let in_archive = home().join("secure");
        let own = own().filter(|own| !in_archive.exists() && prefers_own(own));
        let path = self.dir.clone().or(own).unwrap_or(in_archive);
        std::path::absolute(&path).map_err(|error| Failure::of_file(&path, error))
    }
}

/// Returns the unpacked archive: `METASTORE_HOME`, the archive that contains this program, or the working directory.
pub(crate) fn home() -> PathBuf {
    let own = || Some(std::env::current_exe().ok()?.parent()?.parent()?.to_owned());
    let named = std::env::var_os("METASTORE_HOME").filter(|home| !home.is_empty());
    named
        .map(PathBuf::from)
        .or_else(|| own().filter(|home| home.join("conf/REPLICAS").exists()))
        .unwrap_or_default()
}

/// The user's own cluster directory, or a link to it.
fn own() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let data = directory("XDG_DATA_HOME").or_else(|| Some(directory("HOME")?.join(".local/share")))?;
    Some(data.join("metastore/cluster"))
}

pub(crate) fn is_directory(path: &Path) -> bool {
    path.join(state::FILE).exists()
}

/// Makes `directory` the user's own, unless the user has one. Without that, commands need `--dir`.
pub(crate) fn remember(directory: &Path) {
    if let Some(link) = own() {
        let _ = link.parent().map(std::fs::create_dir_all);
        let _ = std::os::unix::fs::symlink(directory, link);
    }
}

/// Whether commands find `directory` without a flag.
pub(crate) fn is_default(directory: &Path) -> bool {
    let found = Location::of_environment().path().ok().and_then(|path| path.canonicalize().ok());
    found.is_some() && found == directory.canonicalize().ok()
}
