//! Downloads one file of a package through a dispatcher, and verifies it.

use std::{path::Path, time::Duration};

use futures_util::TryStreamExt as _;
use records::{UnitId, keys::encode_value};
use reqwest::{Method, StatusCode, header};
use tokio::{
    fs::File,
    io::{AsyncSeekExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::Dispatchers;
use crate::client::packages::path_of;
use crate::exit::Failure;

/// Maximum number of requests for one file.
const TRIES: usize = 5;
/// Maximum wait for a response, and for its next chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A file to download.
pub struct PackageFile<'a> {
    pub unit: &'a UnitId,
    /// The package's operation id. With it, the file is also served while the package is being removed.
    pub op: Option<&'a str>,
    /// The path within the package, for messages.
    pub path: &'a str,
    pub size: u64,
    /// The BLAKE3 hash, in hexadecimal.
    pub hash: &'a str,
}

impl Dispatchers {
    /// Writes a file to `to`. After a broken connection it resumes at the last offset, and after a checksum mismatch
    /// it starts again. Each request goes to a random node with a copy.
    pub async fn download(&self, file: &PackageFile<'_>, to: &Path) -> Result<(), Failure> {
        let PackageFile { unit, path, .. } = file;
        let query = file.op.map(|op| format!("?op={}", encode_value(op))).unwrap_or_default();
        let route = format!("{}/files/{}{query}", path_of(unit), file.hash);
        let of_disk = |error| Failure::of_file(to, error);
        let stalled = || Failure::unavailable(format!("{path}: no data received for {STALL_TIMEOUT:?}"));
        let mut local = File::create(to).await.map_err(of_disk)?;
        let (mut hasher, mut received, mut tries) = (blake3::Hasher::new(), 0u64, 0);
        loop {
            let from = format!("bytes={received}-");
            let response = self.call(Method::GET, &route, true, async |request| {
                Ok(if received == 0 { request } else { request.header(header::RANGE, from.as_str()) })
            });
            let response = timeout(STALL_TIMEOUT, response).await.map_err(|_| stalled())??;
            if received == 0 || response.status() != StatusCode::PARTIAL_CONTENT {
                (hasher, received) = (blake3::Hasher::new(), 0);
                local.set_len(0).await.map_err(of_disk)?;
                local.rewind().await.map_err(of_disk)?;
            }
            let mut chunks = response.bytes_stream();
            let failure = loop {
                match timeout(STALL_TIMEOUT, chunks.try_next()).await {
                    Ok(Ok(Some(chunk))) if received + chunk.len() as u64 <= file.size => {
                        received += chunk.len() as u64;
                        hasher.update(&chunk);
                        local.write_all(&chunk).await.map_err(of_disk)?;
                    }
                    Ok(Ok(None))
                        if received == file.size && hasher.finalize().to_hex().as_str() == file.hash =>
                    {
                        return local.flush().await.map_err(of_disk);
                    }
                    Ok(Ok(_)) => {
                        received = 0;
                        break Failure::failed(format!(
                            "{path} failed its checksum: run metactl icp check {unit} to find the damaged copy"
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
