//! Downloads the SQL or Python script of a job.

use std::io::Cursor;

use flink_api::jar::Script;
use records::record::JobSpec;

use crate::{
    client::{Client, PackageFile, Sink},
    exit::Failure,
};

/// A script's JAR in memory.
struct Jar(Vec<u8>);

impl Sink for Jar {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if self.0.len() + bytes.len() > Script::MAX_JAR_BYTES {
            return Err(Failure::failed(format!("its JAR exceeds {} bytes", Script::MAX_JAR_BYTES)));
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Failure> {
        self.0.clear();
        Ok(())
    }
}

impl Client<'_> {
    /// Returns the job's script, or `None` for a JAR.
    pub async fn script(self, spec: &JobSpec) -> Option<Result<String, Failure>> {
        let script = Script::of_class(spec.entry_class.as_deref()?)?;
        let jar = tokio::time::timeout(self.timeout(), self.jar_of(spec)).await;
        let jar = jar.unwrap_or_else(|_| Err(Failure::unavailable("the download of its package timed out")));
        Some(jar.and_then(|Jar(bytes)| Ok(script.read(Cursor::new(bytes))?)))
    }

    async fn jar_of(self, spec: &JobSpec) -> Result<Jar, Failure> {
        let (package, op) = (&spec.program.id, spec.program.op.as_str());
        let removed = || Failure::not_found(format!("package {package} was removed"));
        self.package_of_operation(package, op).await?.ok_or_else(removed)?;
        let (_, manifest) = self.manifest(package).await?;
        let file = manifest.files.iter().find(|file| file.path == spec.jar_file).ok_or_else(removed)?;
        let file = PackageFile { package, op: Some(op), path: &file.path, size: file.size, hash: &file.hash };
        let mut jar = Jar(Vec::new());
        self.dispatchers().await?.download_into(&file, &mut jar).await?;
        Ok(jar)
    }
}
