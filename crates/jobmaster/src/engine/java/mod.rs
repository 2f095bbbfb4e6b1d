//! Builds the `java` command line of a job, and writes the files that it refers to.
//!
//! ```text
//! java OPTIONS -cp CLASS_PATH CLASS ARGS   the ordinary form
//! java OPTIONS -jar JAR ARGS               the manifest has launch attributes, and the JAR is all there is to run
//! java OPTIONS -jar launcher.jar ARGS      anything else that the ordinary form cannot express
//! ```
//!
//! `launcher.jar` has only a manifest, which names the class, the class path and the launch attributes. Unlike argument
//! files and `--add-opens`, it works with every Java version, so the node does not need to know which one it has.

mod class_path;
mod launcher;
mod nested;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use flink_rest::jar::{Archive, Manifest};
use flink_rest::startable::{MAX_ARGUMENT_BYTES, check_class_name};
use job_guard::spec::AttemptDir;
use records::record::{Exit, ExitClass};

use super::failure;
use crate::config::HostConfig;

/// The file in an attempt's directory that lists the `Class-Path` entries that were not found.
const MISSING_ENTRIES: &str = "missing-class-path";
/// Prefixes of the JVM options that add classes outside the class path.
const CLASS_SOURCE_OPTIONS: [&str; 6] = [
    "-Xbootclasspath",
    "-javaagent",
    "--module-path",
    "--patch-module",
    "--upgrade-module-path",
    "-Djava.system.class.loader",
];

/// What a JVM is to run.
pub(super) struct JavaCommand<'a> {
    /// JVM options; they come first.
    pub options: Vec<String>,
    /// The program's JAR.
    pub jar: &'a Path,
    /// The JARs and the directory of each package, in class path order.
    pub packages: Vec<PathBuf>,
    /// The entry class; `None` selects the manifest's.
    pub class: Option<&'a str>,
    /// The arguments of main().
    pub args: &'a [String],
}

/// Why a command line could not be built.
#[derive(Debug)]
pub(super) enum CommandError {
    /// The job is invalid, and would fail on every node.
    Job(Exit),
    /// This node cannot open the program's JAR.
    UnreadableJar(io::Error),
    /// This node cannot write to the attempt's directory.
    Disk(io::Error),
}

impl From<Exit> for CommandError {
    fn from(exit: Exit) -> Self {
        Self::Job(exit)
    }
}

impl JavaCommand<'_> {
    /// Returns the arguments of `java`. Files that they refer to are in [`AttemptDir::launch_dir`].
    pub fn arguments(self, dir: &AttemptDir, config: &HostConfig) -> Result<Vec<String>, CommandError> {
        let target = self.target(dir, config).inspect_err(|_| dir.remove_launch_files())?;
        Ok([self.options, target, self.args.to_vec()].concat())
    }

    /// The arguments between the JVM's options and the program's.
    fn target(&self, dir: &AttemptDir, config: &HostConfig) -> Result<Vec<String>, CommandError> {
        // The JVM reports a file that is not an archive.
        let mut archive = Archive::open(File::open(self.jar).map_err(CommandError::UnreadableJar)?).ok();
        let manifest = archive.as_ref().map(|archive| archive.manifest().clone()).unwrap_or_default();
        let class = self.entry_class(&manifest)?;

        let mut path = vec![self.jar.to_path_buf()];
        if let Some(archive) = archive.as_mut().filter(|archive| archive.has_nested_jars()) {
            path.extend(nested::extract(archive, &create_launch_dir(dir)?, config)?);
        }
        path.extend(self.packages.iter().cloned());
        let missing = class_path::add_manifest_entries(&manifest, self.jar, &mut path);
        if !self.options.iter().any(|option| CLASS_SOURCE_OPTIONS.iter().any(|it| option.starts_with(it))) {
            class_path::find_class(&class, &path, missing.as_deref())?;
        }
        if let Some(missing) = missing {
            // Only a hint for a later failure.
            let _ = dir.create().and_then(|()| fs::write(dir.path().join(MISSING_ENTRIES), missing));
        }

        let ordinary = !manifest.has_launch_attributes() && is_plain_argument(&class);
        if let Some(joined) = joined(&path).filter(|_| ordinary) {
            return Ok(vec!["-cp".to_owned(), joined, class]);
        }
        let is_executable = path.len() == 1
            && manifest.get("Main-Class") == Some(&class)
            && archive.is_some_and(|archive| archive.is_conventional());
        let jar = match is_executable && joined(&path).is_some() {
            true => self.jar.to_path_buf(),
            false => launcher::write(&create_launch_dir(dir)?, &class, &path, &manifest)?,
        };
        Ok(vec!["-jar".to_owned(), jar.to_string_lossy().into_owned()])
    }

    fn entry_class(&self, manifest: &Manifest) -> Result<String, Exit> {
        match self.class.map(str::to_owned).or_else(|| manifest.entry_classes().into_iter().next()) {
            Some(class) if !class.contains(char::is_control) => Ok(class),
            Some(_) => Err(failure(ExitClass::NoEntryClass, "entryClass contains a control character")),
            None => {
                let name = self.jar.file_name().unwrap_or_default().to_string_lossy();
                let text = format!(
                    "{name} names no class to start: its manifest has no Main-Class, so give an entryClass"
                );
                Err(failure(ExitClass::NoEntryClass, text))
            }
        }
    }
}

/// Names the `Class-Path` entries that were missing when the attempt started, if any.
pub(super) fn missing_entries_hint(dir: &AttemptDir) -> Option<String> {
    fs::read_to_string(dir.path().join(MISSING_ENTRIES)).ok()
}

fn create_launch_dir(dir: &AttemptDir) -> Result<PathBuf, CommandError> {
    dir.create().and_then(|()| fs::create_dir_all(dir.launch_dir())).map_err(CommandError::Disk)?;
    Ok(dir.launch_dir())
}

/// False if `java` would take the name for an option, an argument file or a source file.
fn is_plain_argument(class: &str) -> bool {
    check_class_name(class).is_ok() && !class.ends_with(".java")
}

/// The value of `-cp`, if the class path can be one.
fn joined(path: &[PathBuf]) -> Option<String> {
    // The JVM splits at `:`, takes `!/` for the end of a JAR's URL, and misencodes characters beyond 16 bits.
    let is_safe =
        |entry: &&str| !entry.contains("!/") && entry.chars().all(|c| c != ':' && c.len_utf16() == 1);
    let entries: Option<Vec<&str>> = path.iter().map(|entry| entry.to_str().filter(is_safe)).collect();
    Some(entries?.join(":")).filter(|joined| joined.len() <= MAX_ARGUMENT_BYTES)
}
