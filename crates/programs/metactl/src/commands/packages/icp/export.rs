//! Implements `metactl icp export`: downloads a package into a tar archive.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    client::{
        Dispatchers, Downloads, PackageFile,
        packages::{Content, ListedFile},
    },
    exit::{CommandResult, Failure},
    show,
};
use records::{
    PackageId,
    record::{Manifest, ManifestFile},
};
use serde_json::json;

use super::archive::{List, Writer};

const EXAMPLES: &str = "Examples:
  metactl icp export lib:1.0 lib-1.0.tar
  metactl icp import lib-1.0.tar                    on another cluster
  tar -tf lib-1.0.tar                               it is a standard tar archive

Each file is verified against its hash. Exits 4 if the package is not READY, and 5 if it does not exist.";

/// The flags of `icp export`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Export {
    /// Package to export.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Archive to write. It must not exist.
    file: PathBuf,
    /// Timeout for the whole export.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Export {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let dispatchers = globals.client().dispatchers().await?;
        let (digest, manifest) = globals.client().manifest(&self.package).await?;
        let files = &manifest.files;
        let work = self.write(&dispatchers, &digest, &manifest);
        let timed_out = || Failure::unavailable(format!("the export timed out after {:?}", self.timeout));
        tokio::time::timeout(self.timeout, work).await.map_err(|_| timed_out())??;
        let bytes: u64 = files.iter().map(|file| file.size).sum();
        let (PackageId { name, version, .. }, count, file) =
            (&self.package, files.len(), self.file.display().to_string());
        let exported = json!({
            "name": name, "version": version, "digest": digest, "files": count, "bytes": bytes, "file": file,
        });
        show::result(globals, &exported, format!("{}: {count} files, {bytes} bytes, in {file}", self.package))
    }

    async fn write(
        &self,
        dispatchers: &Dispatchers,
        digest: &str,
        manifest: &Manifest,
    ) -> Result<(), Failure> {
        let listed: Vec<ListedFile> = manifest.files.iter().map(listed).collect();
        let content = Content { files: listed.clone(), directories: manifest.directories.clone() };
        let list = List::new(&self.package.name, &self.package.version, digest, content);
        let mut writer = Writer::begin(&self.file, &list)?;
        let package = &self.package;
        let wanted: Vec<_> = (listed.iter())
            .map(|file| PackageFile {
                package,
                op: None,
                path: &file.path,
                size: file.size,
                hash: &file.blake3,
            })
            .collect();
        let mut downloads = Downloads::new(dispatchers, &wanted);
        for file in &listed {
            writer.add(file, async |entry| downloads.next_into(entry).await).await?;
        }
        writer.finish()
    }
}

fn listed(file: &ManifestFile) -> ListedFile {
    ListedFile {
        path: file.path.clone(),
        size: file.size,
        blake3: file.hash.clone(),
        executable: file.executable.then_some(true),
        at: PathBuf::new(),
    }
}
