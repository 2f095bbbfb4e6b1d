//! Implements `metactl icp export`: downloads a package into a tar archive.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use records::{
    Rejection, Scope, UnitId,
    keys::{ManifestKey, UnitKey},
    packages::ready_package,
    record::{Manifest, ManifestFile},
};
use serde_json::json;

use super::{
    archive::{List, Writer},
    files::{Content, ListedFile},
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    rest::{Dispatchers, PackageFile},
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl icp export lib:1.0 lib-1.0.tar
  metactl icp import lib-1.0.tar                    on another cluster
  tar -tf lib-1.0.tar                               it is a standard tar archive

Each file is verified against its hash. Exits 4 if the package is not READY, and 5 if it does not exist.";

/// The flags of `icp export`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Export {
    /// Package to export.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
    /// Archive to write. It must not exist.
    file: PathBuf,
    /// Timeout for the whole export.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Export {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let dispatchers = Dispatchers::find(globals).await?;
        let view = view::load(globals, Scope::package(&self.unit)).await?;
        ready_package(&view, &self.unit)?;
        let found = view.get(&UnitKey::new(&self.unit))?;
        let gone =
            || Failure::from(Rejection::not_found(format!("the manifest of {} no longer exists", self.unit)));
        let digest = found.and_then(|found| found.manifest.clone()).ok_or_else(gone)?;
        let key = ManifestKey { digest: digest.clone() };
        let manifests = view::load(globals, Scope::default().and_key(&key)).await?;
        let manifest = manifests.get(&key)?.ok_or_else(gone)?.value;
        let files = &manifest.files;
        let work = self.write(&dispatchers, &digest, &manifest);
        let timed_out = || Failure::unavailable(format!("the export timed out after {:?}", self.timeout));
        tokio::time::timeout(self.timeout, work).await.map_err(|_| timed_out())??;
        let bytes: u64 = files.iter().map(|file| file.size).sum();
        if globals.json() {
            let UnitId { name, version } = &self.unit;
            show::json_line(&json!({
                "name": name, "version": version, "digest": digest, "files": files.len(), "bytes": bytes,
                "file": self.file.display().to_string(),
            }))?;
        } else {
            show::line(format_args!(
                "{}: {} files, {bytes} bytes, in {}",
                self.unit,
                files.len(),
                self.file.display()
            ))?;
        }
        Ok(OK)
    }

    async fn write(
        &self,
        dispatchers: &Dispatchers,
        digest: &str,
        manifest: &Manifest,
    ) -> Result<(), Failure> {
        let spool = tempfile::tempdir()?;
        let at = spool.path().join("file");
        let listed: Vec<ListedFile> = manifest.files.iter().map(|file| listed(file, &at)).collect();
        let content = Content { files: listed.clone(), directories: manifest.directories() };
        let list = List::new(&self.unit.name, &self.unit.version, digest, content);
        let mut writer = Writer::begin(&self.file, &list)?;
        for file in &listed {
            let ListedFile { path, size, blake3: hash, .. } = file;
            dispatchers
                .download(&PackageFile { unit: &self.unit, op: None, path, size: *size, hash }, &at)
                .await?;
            writer.add(file)?;
        }
        writer.finish()
    }
}

fn listed(file: &ManifestFile, at: &Path) -> ListedFile {
    ListedFile {
        path: file.path.clone(),
        size: file.size,
        blake3: file.hash.clone(),
        executable: file.executable.then_some(true),
        at: at.to_owned(),
    }
}
