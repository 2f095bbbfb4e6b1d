//! Opens the Flink that `cluster install` puts on the nodes.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ctl_client::exit::Failure;
use tempfile::TempDir;

use super::release::unpack;
use crate::installation::{absolute_path, lists::is_name};

/// An installation of Flink on this machine.
pub(crate) struct Flink {
    /// Where the hosts get it.
    pub home_on_hosts: String,
    root: PathBuf,
    _unpacked: Option<TempDir>,
}

impl Flink {
    /// Opens Apache's binary archive, or an unpacked one.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let path = absolute_path(path);
        let is_file = path.metadata().map_err(|error| Failure::of_file(&path, error))?.is_file();
        let unpacked = is_file.then(|| unpack(&path)).transpose()?;
        let root = unpacked.as_ref().map_or(path.as_path(), TempDir::path).to_owned();
        let jars = root.join("lib").read_dir().into_iter().flatten().flatten();
        let version_of = |name: &str| {
            let (_, version) = name.strip_prefix("flink-dist")?.strip_suffix(".jar")?.split_once('-')?;
            is_name(version).then(|| version.to_owned())
        };
        let version = jars.filter_map(|jar| version_of(jar.file_name().to_str()?)).next();
        let version = version.filter(|_| root.join("bin/flink").is_file() && root.join("conf").is_dir()).ok_or_else(|| {
            Failure::usage(format!(
                "{} is not a binary release of Flink: it needs bin/flink, conf/ and lib/flink-dist-VERSION.jar",
                path.display()
            ))
        })?;
        Ok(Self { home_on_hosts: format!("/opt/flink-{version}"), root, _unpacked: unpacked })
    }

    /// Writes what a node needs as a tar archive.
    pub(crate) fn pack(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(to);
        for part in
            ["bin", "conf", "lib", "opt", "plugins"].into_iter().filter(|it| self.root.join(it).is_dir())
        {
            archive.append_dir_all(part, self.root.join(part))?;
        }
        archive.finish()
    }
}
