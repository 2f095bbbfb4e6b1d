//! Builds the `java` command line of a job, and writes the files that it refers to.
//!
//! ```text
//! java OPTIONS -cp entry.jar:CLASS_PATH metastore.launch.Entry CLASS ARGS
//! java OPTIONS -jar launcher.jar CLASS ARGS
//! ```
//!
//! The second form is for a manifest with launch attributes, and for a class path that is too long or has unusual
//! characters. `launcher.jar` has only a manifest, which names the same class and class path. Unlike argument files and
//! `--add-opens`, it works with every Java version, so the node does not need to know which one it has.

mod class_path;
mod entry;
mod launcher;
mod named;
mod nested;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use flink_api::jar::{Archive, Manifest};
use flink_api::startable::MAX_ARGUMENT_BYTES;
use job_guard::spec::AttemptDir;
use records::record::{Exit, ExitClass};

use self::named::Search;
pub(super) use self::named::{Package, Role};
use super::failure;
use crate::config::NodeConfig;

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
    /// The job's packages, the libraries in class path order.
    pub packages: &'a [Package],
    /// The paths of the secrets in the working directory.
    pub secret_files: &'a [PathBuf],
    /// The entry class; `None` selects the manifest's.
    pub class: Option<&'a str>,
    /// The arguments of main().
    pub args: &'a [String],
}

/// A command line of `java`. The files that it refers to are in [`AttemptDir::launch_dir`].
#[derive(Debug)]
pub(super) struct CommandLine {
    /// It ends with the program's class and its arguments.
    pub arguments: Vec<String>,
    /// Names the entries of `Class-Path` attributes that the job does not have.
    pub warning: Option<String>,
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
    pub(crate) fn build(self, dir: &AttemptDir, config: &NodeConfig) -> Result<CommandLine, CommandError> {
        let target = self.target(dir, config).inspect_err(|_| dir.remove_launch_files())?;
        Ok(CommandLine { arguments: [self.options, target.arguments, self.args.to_vec()].concat(), ..target })
    }

    /// The arguments between the JVM's options and the program's.
    fn target(&self, dir: &AttemptDir, config: &NodeConfig) -> Result<CommandLine, CommandError> {
        // The JVM reports a file that is not an archive.
        let mut archive = Archive::open(File::open(self.jar).map_err(CommandError::UnreadableJar)?).ok();
        let manifest = archive.as_ref().map(|archive| archive.manifest().clone()).unwrap_or_default();
        let class = self.entry_class(&manifest)?;
        let launch_dir = dir.launch_dir();
        dir.create().and_then(|()| fs::create_dir_all(&launch_dir)).map_err(CommandError::Disk)?;
        let (nested_names, nested) = match archive.as_mut().filter(|archive| archive.has_nested_jars()) {
            Some(archive) => nested::extract(archive, &launch_dir, config)?.into_iter().unzip(),
            None => (Vec::new(), Vec::new()),
        };

        let search = Search {
            packages: self.packages,
            nested: &nested_names,
            working_dir: &dir.current_dir(),
            secret_files: self.secret_files,
        };
        let named = search.follow(self.jar, &manifest);
        let warning = named.warning();
        if !self.options.iter().any(|option| CLASS_SOURCE_OPTIONS.iter().any(|it| option.starts_with(it))) {
            class_path::find_class(&class, &self.class_path(&named.sources, &nested), warning.as_deref())?;
        }
        let mut path = self.class_path(&named.paths, &nested);
        if named.is_overtaken {
            path[0] = copy_apart(self.jar, &launch_dir).map_err(CommandError::Disk)?;
        }
        // As under `java -jar`, the property `java.class.path` has nothing that only the manifest names.
        let shown = self.class_path(&[], &nested);

        let mut arguments = Vec::new();
        if shown.len() == 1 && manifest.get("Main-Class") == Some(&class) {
            arguments.push(format!("{}{}", entry::JAR_OPTION, self.jar.display()));
        }
        let entry = entry::write(&launch_dir, &class).map_err(CommandError::Disk)?;
        let whole_path = [&[entry], path.as_slice()].concat();
        let ordinary = joined(&whole_path).filter(|_| !manifest.has_launch_attributes());
        if ordinary.is_none() || shown != path {
            let option = joined(&shown).map(|shown| format!("{}{shown}", entry::CLASS_PATH_OPTION));
            arguments.extend(option.filter(|option| option.len() <= MAX_ARGUMENT_BYTES));
        }
        if let Some(joined) = ordinary {
            arguments.extend(["-cp".to_owned(), joined, entry::CLASS.to_owned()]);
        } else {
            let launcher = launcher::write(&launch_dir, &whole_path, self.jar, &manifest)?;
            arguments.extend(["-jar".to_owned(), launcher.to_string_lossy().into_owned()]);
        }
        arguments.push(class);
        Ok(CommandLine { arguments, warning })
    }

    /// Returns the program's class path: its JAR, what its manifest names, its nested JARs, and the rest of its libraries.
    fn class_path(&self, named: &[PathBuf], nested: &[PathBuf]) -> Vec<PathBuf> {
        let mut path = [&[self.jar.to_path_buf()], named, nested].concat();
        for package in self.packages {
            if let Role::Library(jars) = &package.role {
                path.extend(jars.iter().chain([&package.dir]).cloned());
            }
        }
        let mut known = HashSet::new();
        path.retain(|entry| known.insert(entry.clone()));
        path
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

/// Copies a JAR into a directory of its own, where the JVM finds none of the relative entries of its `Class-Path`.
fn copy_apart(jar: &Path, launch_dir: &Path) -> io::Result<PathBuf> {
    let dir = launch_dir.join("program");
    fs::create_dir_all(&dir)?;
    let copy = dir.join(jar.file_name().unwrap_or_default());
    io::copy(&mut File::open(jar)?, &mut File::create(&copy)?)?;
    Ok(copy)
}

/// The value of `-cp`, if the class path can be one.
fn joined(path: &[PathBuf]) -> Option<String> {
    // The JVM splits at `:`, takes `!/` for the end of a JAR's URL, and misencodes characters beyond 16 bits.
    let is_safe =
        |entry: &&str| !entry.contains("!/") && entry.chars().all(|c| c != ':' && c.len_utf16() == 1);
    let entries: Option<Vec<&str>> = path.iter().map(|entry| entry.to_str().filter(is_safe)).collect();
    Some(entries?.join(":")).filter(|joined| joined.len() <= MAX_ARGUMENT_BYTES)
}
