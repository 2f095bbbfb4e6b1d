//! Names a local JAR by its digests, so that one that the deployment or schedule already has is not uploaded again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use flink_api::jar::content_digest;

/// The local JAR or script of a file.
pub(super) struct LocalJar {
    pub path: PathBuf,
    /// The parameter `jar-digest`: the digest of the bytes, and that of the entries.
    pub digests: Option<String>,
    must_upload: AtomicBool,
}

impl LocalJar {
    pub(crate) async fn read(path: PathBuf) -> Self {
        let hashed = path.clone();
        let digests = tokio::task::spawn_blocking(move || digests_of(&hashed)).await.unwrap_or_default();
        Self { path, digests, must_upload: AtomicBool::new(false) }
    }

    pub(crate) fn must_upload(&self) -> bool {
        self.must_upload.load(Ordering::Relaxed)
    }

    /// Notes that a dispatcher has rejected the digests.
    pub(crate) fn require_upload(&self) {
        self.must_upload.store(true, Ordering::Relaxed);
    }
}

/// Returns `None` for a script, and for a file that cannot be read, which the upload then reports.
fn digests_of(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let bytes = blake3::Hasher::new().update_reader(&mut file).ok()?.finalize();
    Some(format!("{bytes},{}", content_digest(file)?))
}
