//! Downloads the files of a package through a dispatcher, and verifies them.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use package_files::batch::{self, Batch};
use records::{PackageId, keys::encode_value};
use reqwest::{Method, StatusCode, header};
use rest_types::WantedFiles;
use tokio::time::timeout;

use super::Dispatchers;
use crate::client::packages::path_of;
use crate::exit::Failure;

/// Maximum number of requests for one file.
const TRIES: usize = 5;
/// Maximum wait for a response, and for its next chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A file to download.
pub struct PackageFile<'a> {
    /// The package that has the file.
    pub package: &'a PackageId,
    /// The package's operation id. With it, the file is also served while the package is being removed.
    pub op: Option<&'a str>,
    /// The path within the package, for messages.
    pub path: &'a str,
    /// The size in bytes, as the manifest states it.
    pub size: u64,
    /// The BLAKE3 hash, in hexadecimal.
    pub hash: &'a str,
}

impl PackageFile<'_> {
    /// Returns the route of the package's files, with `suffix` before the query.
    fn route(&self, suffix: &str) -> String {
        let query = self.op.map(|op| format!("?op={}", encode_value(op))).unwrap_or_default();
        format!("{}/files{suffix}{query}", path_of(self.package))
    }
}

/// The destination of a download.
pub trait Sink {
    /// Writes the next chunk.
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure>;

    /// Discards everything that was appended.
    fn restart(&mut self) -> Result<(), Failure>;
}

/// Downloads several files of one package in their order. Neighbouring small files share a request.
pub struct Downloads<'a> {
    dispatchers: &'a Dispatchers,
    /// The groups of files that have not been started.
    groups: std::vec::IntoIter<&'a [PackageFile<'a>]>,
    /// The remaining files of the current group, and what its batch has delivered.
    files: &'a [PackageFile<'a>],
    batch: Batch,
    /// False after a batch has failed.
    uses_batches: bool,
}

impl<'a> Downloads<'a> {
    /// Prepares the downloads, and sends no request yet.
    pub fn new(dispatchers: &'a Dispatchers, files: &'a [PackageFile<'a>]) -> Self {
        let groups = batch::groups(files, |file| file.size).into_iter();
        Self { dispatchers, groups, files: &[], batch: Batch::default(), uses_batches: true }
    }

    /// Writes the next file to `to`, and verifies it.
    ///
    /// # Panics
    /// If every file has been written.
    pub async fn next_into(&mut self, to: &mut dyn Sink) -> Result<(), Failure> {
        if self.files.is_empty() {
            self.files = self.groups.next().unwrap_or_default();
            if self.files.len() > 1 && self.uses_batches {
                let batch = self.dispatchers.download_batch(self.files).await;
                self.uses_batches = batch.is_some();
                self.batch = batch.unwrap_or_default();
            }
        }
        let file = self.files.split_off_first().expect("a file remains to be downloaded");
        match file.hash.parse().ok().and_then(|digest| self.batch.get(&digest, file.size)) {
            Some(content) => to.append(content),
            None => self.dispatchers.download_into(file, to).await,
        }
    }
}

impl Dispatchers {
    /// Downloads a batch. If the cause of a failure lasts, the download of a single file reports it.
    async fn download_batch(&self, files: &[PackageFile<'_>]) -> Option<Batch> {
        let wanted = WantedFiles { hashes: files.iter().filter_map(|file| file.hash.parse().ok()).collect() };
        let route = files.first()?.route("");
        let response = self.call(Method::POST, &route, true, async |request| Ok(request.json(&wanted)));
        let response = timeout(STALL_TIMEOUT, response).await.ok()?.ok()?;
        Batch::receive(response.bytes_stream(), STALL_TIMEOUT).await.ok()
    }

    /// Writes a file to `to`. After a broken connection it resumes at the last offset, and after a checksum mismatch
    /// it starts again. Each request goes to a random node with a copy.
    pub(crate) async fn download_into(
        &self,
        file: &PackageFile<'_>,
        to: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let PackageFile { package, path, .. } = file;
        let route = file.route(&format!("/{}", file.hash));
        let stalled = || Failure::unavailable(format!("{path}: no data received for {STALL_TIMEOUT:?}"));
        let (mut hasher, mut received, mut tries) = (blake3::Hasher::new(), 0u64, 0);
        loop {
            let from = format!("bytes={received}-");
            let response = self.call(Method::GET, &route, true, async |request| {
                Ok(if received == 0 { request } else { request.header(header::RANGE, from.as_str()) })
            });
            let response = timeout(STALL_TIMEOUT, response).await.map_err(|_| stalled())??;
            if received == 0 || response.status() != StatusCode::PARTIAL_CONTENT {
                (hasher, received) = (blake3::Hasher::new(), 0);
                to.restart()?;
            }
            let mut chunks = response.bytes_stream();
            let failure = loop {
                match timeout(STALL_TIMEOUT, chunks.try_next()).await {
                    Ok(Ok(Some(chunk))) if received + chunk.len() as u64 <= file.size => {
                        received += chunk.len() as u64;
                        hasher.update(&chunk);
                        to.append(&chunk)?;
                    }
                    Ok(Ok(None))
                        if received == file.size && hasher.finalize().to_hex().as_str() == file.hash =>
                    {
                        return Ok(());
                    }
                    Ok(Ok(_)) => {
                        received = 0;
                        break Failure::failed(format!(
                            "{path} failed its checksum: run metactl icp check {package} to find the damaged copy"
                        ));
                    }
                    Ok(Err(error)) => {
                        break Failure::unavailable(format!("{path}: the connection broke: {error}"));
                    }
                    Err(_) => break stalled(),
                }
            };
            tries += 1;
            if tries == TRIES {
                return Err(failure);
            }
        }
    }
}
