//! Downloads one file of a package through a dispatcher, and verifies it.

use std::{
    fs::File,
    io::{Seek as _, Write as _},
    path::Path,
    time::Duration,
};

use futures_util::TryStreamExt as _;
use records::{PackageId, keys::encode_value};
use reqwest::{Method, StatusCode, header};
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

/// The destination of a download.
pub trait Sink {
    /// Writes the next chunk.
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure>;

    /// Discards everything that was appended.
    fn restart(&mut self) -> Result<(), Failure>;
}

struct LocalFile<'a>(File, &'a Path);

impl Sink for LocalFile<'_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.0.write_all(bytes).map_err(|error| Failure::of_file(self.1, error))
    }

    fn restart(&mut self) -> Result<(), Failure> {
        self.0.set_len(0).and_then(|()| self.0.rewind()).map_err(|error| Failure::of_file(self.1, error))
    }
}

impl Dispatchers {
    /// Like [`Self::download_into`], for a local file.
    pub async fn download(&self, file: &PackageFile<'_>, to: &Path) -> Result<(), Failure> {
        let local = crate::local::private::create_file(to).map_err(|error| Failure::of_file(to, error))?;
        self.download_into(file, &mut LocalFile(local, to)).await
    }

    /// Writes a file to `to`. After a broken connection it resumes at the last offset, and after a checksum mismatch
    /// it starts again. Each request goes to a random node with a copy.
    pub async fn download_into(&self, file: &PackageFile<'_>, to: &mut dyn Sink) -> Result<(), Failure> {
        let PackageFile { package, path, .. } = file;
        let query = file.op.map(|op| format!("?op={}", encode_value(op))).unwrap_or_default();
        let route = format!("{}/files/{}{query}", path_of(package), file.hash);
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
