//! Implements `metactl icp export`: downloads a package into a tar archive.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures_util::TryStreamExt as _;
use records::{
    Rejection, Scope, UnitId,
    keys::{ManifestKey, UnitKey},
    packages::ready_package,
    record::{Manifest, ManifestFile},
};
use reqwest::{Method, StatusCode, header};
use serde_json::json;
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

use super::{
    archive::{List, Writer},
    files::{Content, ListedFile},
    path_of,
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    rest::Dispatchers,
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl icp export lib:1.0 lib-1.0.tar
  metactl icp import lib-1.0.tar                    on another cluster
  tar -tf lib-1.0.tar                               it is a standard tar archive

Each file is verified against its hash. Exits 4 if the package is not READY, and 5 if it does not exist.";

/// Maximum number of attempts to download a file whose connection breaks.
const TRIES: usize = 5;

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
            download(dispatchers, &self.unit, file).await?;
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

/// Downloads and verifies a file. After a broken connection it resumes at the last offset, from any node with a copy.
async fn download(dispatchers: &Dispatchers, unit: &UnitId, file: &ListedFile) -> Result<(), Failure> {
    let path = format!("{}/files/{}", path_of(unit), file.blake3);
    let mut local = tokio::fs::File::create(&file.at).await?;
    let (mut hasher, mut received) = (blake3::Hasher::new(), 0u64);
    for left in (0..TRIES).rev() {
        let from = format!("bytes={received}-");
        let response = dispatchers.call(Method::GET, &path, true, async |request| {
            Ok(if received == 0 { request } else { request.header(header::RANGE, from.as_str()) })
        });
        let response = response.await?;
        if received > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
            (hasher, received) = (blake3::Hasher::new(), 0);
            local.set_len(0).await?;
            local.rewind().await?;
        }
        let mut chunks = response.bytes_stream();
        let ended = loop {
            match chunks.try_next().await {
                Ok(Some(chunk)) => {
                    received += chunk.len() as u64;
                    hasher.update(&chunk);
                    local.write_all(&chunk).await?;
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        match ended {
            Ok(()) => break,
            Err(error) if left == 0 => {
                return Err(Failure::unavailable(format!("{}: the connection broke: {error}", file.path)));
            }
            Err(_) => {}
        }
    }
    local.flush().await?;
    if received != file.size || hasher.finalize().to_hex().as_str() != file.blake3 {
        let text = format!(
            "{} failed its checksum: run metactl icp check {unit} to find the damaged copy",
            file.path
        );
        return Err(Failure::failed(text));
    }
    Ok(())
}
