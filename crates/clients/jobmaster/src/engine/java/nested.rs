//! Extracts the JARs under `lib/` of a program's JAR, which Flink puts on the class path.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use flink_api::jar::{Archive, NestedJar};
use records::record::ExitClass;

use super::CommandError;
use crate::config::NodeConfig;
use crate::engine::failure;

/// Characters kept of an entry's file name.
const NAME_CHARS: usize = 100;

/// Writes the nested JARs into `dir` and returns their names and paths in class path order.
pub(super) fn extract(
    archive: &mut Archive<File>,
    dir: &Path,
    config: &NodeConfig,
) -> Result<Vec<(String, PathBuf)>, CommandError> {
    let jars = archive.nested_jars().map_err(|error| invalid(&error.to_string()))?;
    let declared = jars.iter().map(NestedJar::declared_bytes).fold(0, u64::saturating_add);
    let limit = config.nested_jars_max_bytes.0;
    if declared > limit {
        return Err(invalid(&format!(
            "they have {declared} bytes, which exceeds engine.process.nested-jars.max-bytes ({limit})"
        )));
    }
    check_free_space(dir, declared, config.min_free.0).map_err(CommandError::Disk)?;
    let paths: Vec<PathBuf> = jars.iter().enumerate().map(|(n, jar)| dir.join(file_name(n, jar))).collect();
    for (jar, path) in jars.iter().zip(&paths) {
        copy(archive, jar, path)?;
    }
    Ok(jars.iter().map(|jar| jar.name().to_owned()).zip(paths).collect())
}

/// Copies at most the declared size, so that the checks of the total hold for an archive bomb too.
fn copy(archive: &mut Archive<File>, jar: &NestedJar, to: &Path) -> Result<(), CommandError> {
    let corrupt = |error: io::Error| {
        invalid(&format!("{:?}: {error}", jar.name().chars().take(NAME_CHARS).collect::<String>()))
    };
    let mut content = archive.read_nested(jar).map_err(corrupt)?;
    let mut file = File::create(to).map_err(CommandError::Disk)?;
    let (mut buffer, mut remaining) = (vec![0; 64 << 10], jar.declared_bytes());
    loop {
        let read = content.read(&mut buffer).map_err(corrupt)?;
        if read == 0 {
            return Ok(());
        }
        let rest = remaining.checked_sub(read as u64);
        remaining =
            rest.ok_or_else(|| corrupt(io::Error::other("it is larger than the archive declares")))?;
        file.write_all(&buffer[..read]).map_err(CommandError::Disk)?;
    }
}

/// A unique name without separators. It ends like the entry's name, so that stack traces show which JAR it is.
fn file_name(number: usize, jar: &NestedJar) -> String {
    let last = jar.name().rsplit('/').next().unwrap_or_default();
    let safe = last.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-'), "_");
    format!("{number}-{}", &safe[safe.len().saturating_sub(NAME_CHARS)..])
}

fn check_free_space(dir: &Path, needed: u64, reserve: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if needed > free.saturating_sub(reserve) {
        return Err(io::Error::other(format!(
            "the JARs under lib/ need {needed} bytes, but {free} are free and icp.min-free reserves {reserve}"
        )));
    }
    Ok(())
}

fn invalid(reason: &str) -> CommandError {
    failure(ExitClass::PackageError, format!("cannot extract the JARs under lib/ of the job's JAR: {reason}"))
        .into()
}
