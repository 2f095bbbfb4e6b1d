//! Recognizes a program that needs the result of `execute()`.
//!
//! `flink run` waits for the job, but in an application `execute()` returns at once, with a result that throws when it is
//! read. Other programs rely on that return, so only those that would fail are attached.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use flink_api::jar::{Archive, class_file, holds_class};

use super::own_home::OwnHome;
use crate::engine::process::{LaunchError, Start, is_jar};

pub(super) const KEY: &str = "execution.attached";
/// Beam reads the result in `Pipeline.run()`.
const BEAM_RUNNER: &str = "org.apache.beam.runners.flink.FlinkRunner";
const RESULT_CLASS: &str = "org/apache/flink/api/common/JobExecutionResult";
const RESULT_METHODS: [&str; 3] = ["getNetRuntime", "getAccumulatorResult", "getAllAccumulatorResults"];
const MAX_CLASS_BYTES: u64 = 1 << 20;

impl Start<'_> {
    pub(super) fn needs_job_result(&self, own: &OwnHome) -> Result<bool, LaunchError> {
        let jar = self.jar()?;
        if self.job.spec.entry_class.as_ref().is_some_and(|class| reads_result(&jar, class).unwrap_or(false))
        {
            return Ok(true);
        }
        let mut files = vec![jar];
        for package in self.job.libraries() {
            files.extend(self.files_of(package)?.into_iter().filter(|file| is_jar(file)));
        }
        let mut opened = files.iter().chain(own.libraries()).flat_map(File::open);
        Ok(opened.any(|file| holds_class(file, BEAM_RUNNER) == Some(true)))
    }
}

/// A class file has the names of the methods that it calls as text.
fn reads_result(jar: &Path, class: &str) -> io::Result<bool> {
    let mut bytes = Vec::new();
    Archive::open(File::open(jar)?)?
        .read(&class_file(class))?
        .take(MAX_CLASS_BYTES)
        .read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.contains(RESULT_CLASS) && RESULT_METHODS.iter().any(|method| text.contains(method)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_drops_the_result_stays_detached() {
        let dir = tempfile::tempdir().unwrap();
        let (class, jar) = (dir.path().join("Main.class"), dir.path().join("main.jar"));
        for (method, expected) in [("getJobID", false), ("getNetRuntime", true)] {
            std::fs::write(&class, format!("execute ()L{RESULT_CLASS}; {method}")).unwrap();
            flink_api::jar::write_resources(dir.path(), std::slice::from_ref(&class), &jar).unwrap();
            assert_eq!(reads_result(&jar, "Main").unwrap(), expected);
        }
    }
}
