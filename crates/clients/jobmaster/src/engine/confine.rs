//! Puts the program that runs a job's main() into the node's sandbox, with the files that its engine needs.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use job_guard::spec::Spec;
use records::record::ExitClass;

use super::failure;
use super::flink::conf;
use super::flink::submission::{PRIVATE_CONFIGURATION, configuration};
use super::launch::OPTIONS_FILE;
use super::process::{LaunchError, Start, find_program};
use super::state_dirs::{self, JobUser};
use crate::config::NodeConfig;
use crate::config::sandbox::Level;
use crate::mounts::Mounts;
use crate::sandbox::{Sandbox, java_paths};

/// The parts of a Flink installation that its client needs. Its `log` directory has the output of other jobs.
const FLINK_DIRECTORIES: [&str; 4] = ["bin", "lib", "opt", "plugins"];

/// Returns the installations that the programs of all engines need.
pub(crate) fn all_tools(config: &NodeConfig) -> Vec<PathBuf> {
    let mut tools = find_program(&config.java).map(|java| java_paths(&java)).unwrap_or_default();
    if !config.flink_home.as_os_str().is_empty() {
        tools.extend(flink_paths(&config.flink_home.join("bin/flink")));
    }
    tools.extend(
        config.flink_other_homes.iter().flat_map(|home| flink_paths(&Path::new(home).join("bin/flink"))),
    );
    tools
}

pub(super) fn flink_paths(program: &Path) -> Vec<PathBuf> {
    // Both, because Flink 2 ignores the file from which Flink 1 may take its Java.
    let javas =
        BTreeSet::from_iter(find_program("java").into_iter().chain(conf::java(&configuration(program))));
    let mut paths = Vec::from_iter(javas.into_iter().flat_map(|java| java_paths(&java)));
    let real = program.canonicalize().unwrap_or_default();
    let home = real.ancestors().nth(2).into_iter();
    paths.extend(home.flat_map(|home| FLINK_DIRECTORIES.map(|name| home.join(name))));
    paths.extend([program.to_owned(), configuration(program)]);
    paths
}

/// The paths that a process of an application gets beyond those of every job.
#[derive(Default)]
pub(super) struct Grants {
    /// Directories of the host that it may write to.
    pub writable: BTreeSet<PathBuf>,
    /// `engine.flink.state-dir`, if one of those is below it.
    pub state_root: Option<PathBuf>,
    /// A directory in the work directory that it may write to, and that outlasts the attempt.
    pub kept: Option<PathBuf>,
    /// A file in the work directory that it may read.
    pub readable: Option<PathBuf>,
    /// The directories of the state that it starts from, which it may read.
    pub start_state: Vec<PathBuf>,
}

/// Creates a directory of an application for the sandbox's user, and adds it to the writable paths.
fn share(dir: &Path, level: &Level, config: &mut NodeConfig) -> std::io::Result<()> {
    if config.sandbox.write_paths.iter().any(|path| dir.starts_with(path)) {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    if level.changes_user && dir.metadata()?.uid() != level.account.uid {
        std::os::unix::fs::lchown(dir, Some(level.account.uid), Some(level.account.gid))?;
    }
    config.sandbox.write_paths.push(dir.display().to_string());
    Ok(())
}

impl Start<'_> {
    /// Writes the attempt's files and its sandbox. Every other file that the program reads must exist by now.
    pub(super) fn confine(&self, spec: &mut Spec) -> Result<(), LaunchError> {
        self.confine_with(spec, &Grants::default())
    }

    /// Like [`Self::confine`]. The program also gets the `grants`.
    pub(super) fn confine_with(&self, spec: &mut Spec, grants: &Grants) -> Result<(), LaunchError> {
        // The node claims no job then, but one that it has kept across its restart may start another attempt.
        if let Some(fault) = &self.options.sandbox.fault {
            let exit = failure(ExitClass::CannotStart, format!("node {} {fault}", self.options.name));
            return Err(if spec.submits { LaunchError::Flink(exit) } else { LaunchError::Java(exit) });
        }
        if let Some(problem) = Mounts::of_paths(&grants.writable).problem() {
            let text = format!("on node {}, {problem}", self.options.name);
            return Err(LaunchError::Flink(failure(ExitClass::CannotStart, text)));
        }
        self.create_state_dirs(grants);
        self.write_secret_files()?;
        self.write_sandbox(spec, grants)?;
        self.link_secret_files()
    }

    /// A failure does not stop the job, because some file systems have neither modes nor owners.
    fn create_state_dirs(&self, grants: &Grants) {
        let level = self.options.sandbox.level.as_ref().filter(|level| level.changes_user);
        for dir in &grants.writable {
            let state_root = grants.state_root.as_deref().filter(|root| dir.starts_with(root));
            let root = state_root.or(dir.parent()).unwrap_or(dir);
            let shares_root =
                self.options.config.sandbox.write_paths.iter().any(|path| root.starts_with(path));
            let user = level.map(|level| JobUser { account: &level.account, shares_root });
            if let Err(error) = state_dirs::create(root, dir, user) {
                let path = dir.display();
                tracing::warn!(job = %self.id, %path, %error, "failed to close a directory of Flink's state to other accounts");
            }
        }
    }

    fn write_sandbox(&self, spec: &mut Spec, grants: &Grants) -> Result<(), LaunchError> {
        let Some(level) = &self.options.sandbox.level else { return Ok(()) };
        let is_client = spec.submits;
        let failed = |reason: String| {
            let text = format!("node {} failed to prepare the job's sandbox: {reason}", self.options.name);
            let exit = failure(ExitClass::CannotStart, text);
            if is_client { LaunchError::Flink(exit) } else { LaunchError::Java(exit) }
        };
        let program = PathBuf::from(&spec.program);
        let tools = if is_client { flink_paths(&program) } else { java_paths(&program) };
        let mut config = self.options.config.clone();
        for dir in &grants.writable {
            share(dir, level, &mut config).map_err(|error| failed(format!("{}: {error}", dir.display())))?;
        }
        let sandbox = Sandbox::new(&config, level, self.dir, &tools);
        let mut sandbox = sandbox.map_err(|error| failed(error.to_string()))?;
        grants.kept.iter().for_each(|dir| sandbox.keep(dir));
        sandbox.show_state(&grants.start_state);
        let packages = self.job.packages().map(|package| self.package_dir(package));
        let mut packages = packages.collect::<Result<Vec<_>, _>>()?;
        // A package that was registered in place keeps its modes.
        let has_jar = !self.job.kind.is_task_manager() && self.job.spec.has_jar();
        let jar = has_jar.then(|| self.jar()).transpose()?;
        if let Some(path) = packages.iter().chain(&jar).find(|path| !sandbox.may_read(path)) {
            return Err(failed(format!("user {} may not read {}", level.account.name, path.display())));
        }
        if is_client {
            // The installation is read-only.
            let logs = self.dir.current_dir().display().to_string();
            spec.env.entry("FLINK_LOG_DIR".to_owned()).or_insert(logs);
            self.remove_copied_secrets(&sandbox, &configuration(&program))
                .map_err(|e| failed(e.to_string()))?;
        }
        let files = [self.dir.path().join(OPTIONS_FILE), self.dir.launch_dir()];
        packages.extend(grants.readable.clone());
        let written = sandbox.prepare(spec, &packages, &files).and_then(|plan| self.dir.write_sandbox(&plan));
        written.map_err(|error| failed(error.to_string()))
    }

    /// The node made the attempt's copy of Flink's configuration with its own rights.
    fn remove_copied_secrets(&self, sandbox: &Sandbox<'_>, original: &Path) -> std::io::Result<()> {
        let copies =
            fs::read_dir(self.dir.path().join(PRIVATE_CONFIGURATION)).into_iter().flatten().flatten();
        let is_secret = |original: PathBuf| original.exists() && !sandbox.may_read(&original);
        let mut secrets = copies.filter(|copy| is_secret(original.join(copy.file_name())));
        secrets.try_for_each(|copy| fs::remove_file(copy.path()))
    }
}
