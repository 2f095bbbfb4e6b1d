//! Previews a request with a stub in place of its JAR, so that the JAR is uploaded only once.

use std::fs::File;
use std::path::{Path, PathBuf};

use flink_api::jar::{self, Script};
use tempfile::TempDir;

use crate::exit::{Failure, USAGE};

/// A JAR that has only the name and the entry classes of another.
struct Stub {
    path: PathBuf,
    /// The digests of the real JAR.
    digests: String,
    _directory: TempDir,
}

impl Stub {
    /// Returns `None` for a script, which is small, and for a file that is no JAR, which the dispatcher reports.
    fn of(jar: &Path, digests: Option<String>) -> Option<Self> {
        let name = jar.file_name().filter(|name| Script::of_file(&name.to_string_lossy()).is_none())?;
        let info = Some(jar::inspect(File::open(jar).ok()?)).filter(|info| info.is_archive)?;
        let digests = match digests {
            Some(digests) => digests,
            None => blake3::Hasher::new().update_reader(File::open(jar).ok()?).ok()?.finalize().to_string(),
        };
        let directory = crate::local::private::temp_dir().ok()?;
        let path = directory.path().join(name);
        jar::write_manifest_only([("program-class", info.entry_classes.join(",").as_str())], &path).ok()?;
        Some(Self { path, digests, _directory: directory })
    }
}

/// Calls `preview` with the file to attach and the value of the parameter `stub-of`. `digests` default to that of the bytes.
pub async fn preview_with_stub<T>(
    jar: &Path,
    digests: Option<&str>,
    preview: impl AsyncFn(&Path, Option<String>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (real, digests) = (jar.to_owned(), digests.map(str::to_owned));
    if let Ok(Some(stub)) = tokio::task::spawn_blocking(move || Stub::of(&real, digests)).await {
        match Box::pin(preview(&stub.path, Some(stub.digests.clone()))).await {
            // The dispatcher's release does not know the parameter.
            Err(failure) if failure.code == USAGE && failure.to_string().contains("\"stub-of\"") => {}
            result => return result,
        }
    }
    Box::pin(preview(jar, None)).await
}
