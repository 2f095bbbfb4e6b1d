//! Spools an uploaded file to an unlinked temporary file, and computes its digest on the way.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use flink_api::RestError;
use http::{HeaderMap, StatusCode};
use package_files::ChunkWriter;
use server_runtime::Part;
use tokio::io::AsyncWriteExt;

use super::{declared_length, form_error};

/// Bytes that a form may have besides its file: boundaries, part headers and a JSON part of 1 MiB.
const FORM_OVERHEAD_BYTES: u64 = 2 << 20;

/// An uploaded file on the local disk. It is unlinked, so its space is freed when the last reader closes it, even if
/// the process is killed, and another dispatcher on the host cannot mistake it for a leftover.
#[derive(Debug)]
pub struct SpooledFile {
    file: File,
    /// The file name that the client sent.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// BLAKE3 of the content, in hex.
    pub digest: String,
}

impl SpooledFile {
    /// Opens the file for reading from the start.
    pub fn open(&self) -> std::io::Result<File> {
        // A clone of the descriptor would share its position with the other readers.
        File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }
}

/// A file, and the hash of what was written to it.
struct HashedFile {
    file: File,
    hasher: blake3::Hasher,
}

impl Write for HashedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The directory that holds uploads until they are sent to a node.
#[derive(Debug, Clone)]
pub struct Spool {
    directory: PathBuf,
    max_bytes: u64,
}

impl Spool {
    /// Creates the directory if it is missing. `max_bytes` limits the size of each file.
    pub fn open(directory: PathBuf, max_bytes: u64) -> std::io::Result<Self> {
        std::fs::create_dir_all(&directory)?;
        Ok(Self { directory, max_bytes })
    }

    /// Returns 413 if a form's declared length exceeds the file size limit plus overhead. Call it before reading the
    /// body.
    pub fn check_declared(&self, headers: &HeaderMap) -> Result<(), RestError> {
        match declared_length(headers) {
            Some(bytes) if bytes > self.max_bytes.saturating_add(FORM_OVERHEAD_BYTES) => {
                Err(self.too_large())
            }
            _ => Ok(()),
        }
    }

    /// Writes a file part to disk.
    pub async fn store(&self, name: String, mut part: Part<'_>) -> Result<SpooledFile, RestError> {
        let file = self.create().map_err(|e| self.disk_error(&e))?;
        let mut writer = ChunkWriter::new(Box::new(HashedFile { file, hasher: blake3::Hasher::new() }));
        let mut bytes = 0;
        while let Some(chunk) = part.chunk().await.map_err(form_error)? {
            bytes += chunk.len() as u64;
            if bytes > self.max_bytes {
                return Err(self.too_large());
            }
            writer = writer.write(chunk).await.map_err(|e| self.disk_error(&e))?;
        }
        let written = writer.finish().await.map_err(|e| self.disk_error(&e))?;
        let digest = written.hasher.finalize().to_hex().to_string();
        Ok(SpooledFile { file: written.file, name, bytes, digest })
    }

    /// Writes a small file that was made from an upload.
    pub async fn store_bytes(&self, name: String, content: &[u8]) -> Result<SpooledFile, RestError> {
        let mut file = tokio::fs::File::from_std(self.create().map_err(|e| self.disk_error(&e))?);
        file.write_all(content).await.map_err(|e| self.disk_error(&e))?;
        file.flush().await.map_err(|e| self.disk_error(&e))?;
        let digest = blake3::hash(content).to_hex().to_string();
        Ok(SpooledFile { file: file.into_std().await, name, bytes: content.len() as u64, digest })
    }

    /// Creates the temporary file. Recreates the directory if something, such as a cleaner of `/tmp`, has deleted it.
    fn create(&self) -> std::io::Result<File> {
        match tempfile::tempfile_in(&self.directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                tracing::warn!(directory = %self.directory.display(), "the spool directory is missing; recreating it");
                std::fs::create_dir_all(&self.directory)?;
                tempfile::tempfile_in(&self.directory)
            }
            created => created,
        }
    }

    fn too_large(&self) -> RestError {
        let max = self.max_bytes;
        RestError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the file is larger than {max} bytes; raise web.upload.max-bytes on the dispatchers"),
        )
    }

    fn disk_error(&self, error: &std::io::Error) -> RestError {
        tracing::error!(directory = %self.directory.display(), %error, "failed to write an upload to disk");
        let text = format!("the upload could not be written to the dispatcher's disk: {error}");
        RestError::new(StatusCode::INSUFFICIENT_STORAGE, text)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use axum::body::Body;
    use axum::extract::Request;
    use http::header;
    use server_runtime::Form;

    use super::*;

    const FORM: &str =
        "--x\r\nContent-Disposition: form-data; name=\"f\"; filename=\"a.jar\"\r\n\r\nbytes\r\n--x--\r\n";

    /// Two clusters on one machine may both have a dispatcher of this name.
    #[tokio::test]
    async fn a_dispatcher_that_starts_leaves_the_uploads_of_another_in_the_same_directory() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::open(directory.path().to_owned(), 100).unwrap();
        let request = Request::post("/").header(header::CONTENT_TYPE, "multipart/form-data; boundary=x");
        let mut form = Form::of(request.body(Body::from(FORM)).unwrap()).await.unwrap();
        let part = form.next_part().await.unwrap().unwrap();
        let file = spool.store("a.jar".to_owned(), part).await.unwrap();
        Spool::open(directory.path().to_owned(), 100).unwrap();
        for _node in 0..2 {
            let mut read = String::new();
            file.open().unwrap().read_to_string(&mut read).unwrap();
            assert_eq!((read.as_str(), file.bytes), ("bytes", 5));
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "nothing to sweep after a kill");
    }
}
