//! Engine `process`: runs a job's main() in a JVM on this node.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::CreatedBy;
use job_guard::extras::Secrets;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, ExitRecord, Limits, Spec};
use job_guard::tree::{JOB_MARK, MARK};
use package_files::PackageStore;
use records::JobId;
use records::record::{Exit, ExitClass, Job, Memory, PackageRef};

use super::argument_file::ArgumentFile;
use super::java::{CommandError, CommandLine, JavaCommand, Package, Role};
use super::{cause, failure, restore_mode_name};
use crate::config::NodeOptions;
use crate::config::limits::{ALIVE_AFTER, CREATED_POLL, CREATED_POLL_MAX};

/// The key with which a run overrides the node's setting.
const CREATED_KEY: &str = "engine.process.created";
/// The file that `Exit.java` makes when main() throws.
const MAIN_THREW: &str = "main-threw";

/// The inputs for starting one attempt of a job on this node.
pub(crate) struct Start<'a> {
    /// Options of this node.
    pub options: &'a NodeOptions,
    /// This node's package store.
    pub store: &'a PackageStore,
    /// The job's id.
    pub id: &'a JobId,
    /// The job's record.
    pub job: &'a Job,
    /// Number of the attempt.
    pub attempt: u32,
    /// The owner's epoch.
    pub epoch: i64,
    /// The attempt's directory.
    pub dir: &'a AttemptDir,
    /// The values of the job's secrets.
    pub secrets: &'a Secrets,
}

/// Why main() cannot be started. The variant determines whether another node may try.
#[derive(Debug)]
pub(crate) enum LaunchError {
    /// The job is invalid: no node can start it.
    Job(Exit),
    /// This node has no Java, or cannot prepare the JVM's sandbox.
    Java(Exit),
    /// This node cannot run Flink's CLI.
    Flink(Exit),
    /// This node cannot write the job's files, or did not get the values of its secrets.
    Secrets(Exit),
    /// This node's copy of a package is damaged.
    Package(Box<PackageRef>, Exit),
}

/// How a JVM gets the run's arguments and JVM options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passing {
    /// In a file that only the job can read.
    File,
    /// On its command line, because the run has none, or because this Java reads no such file.
    CommandLine,
}

impl From<Exit> for LaunchError {
    fn from(exit: Exit) -> Self {
        Self::Job(exit)
    }
}

impl Start<'_> {
    /// Returns the job guard's spec for the job's JVM, and a warning for the run's report. Reads and writes the disk.
    pub(crate) fn spec(&self, passing: Passing) -> Result<(Spec, Option<String>), LaunchError> {
        let program = find_program(&self.options.config.java)
            .map_err(|reason| LaunchError::Java(failure(ExitClass::NoJava, self.no_java(&reason))))?;
        let created_file = match self.created_by()? {
            CreatedBy::Signal => Some(self.created_file()),
            CreatedBy::Started => None,
        };
        // Last, because it writes files.
        let own_options = self.own_jvm_options(&program)?;
        let first_private = own_options.len();
        let CommandLine { arguments, warning } =
            self.command_line([own_options, self.launch_settings()?.jvm_options].concat())?;
        let mut spec = Spec { created_file, limits: self.limits(), ..self.program(&program, arguments) };
        self.add_environment(&mut spec)?;
        if passing == Passing::File {
            let main = spec.args[spec.args.len() - self.job.spec.args.len() - 1].clone();
            ArgumentFile::create(self.dir, "arguments")
                .and_then(|file| file.take_from(&mut spec, first_private, &main, self.options))
                .map_err(|error| self.cannot_write_launch_files(&error))?;
        }
        self.confine(&mut spec)?;
        Ok((spec, warning))
    }

    /// Returns the node's limits, with the memory that the run states.
    pub(super) fn limits(&self) -> Limits {
        let limits = self.options.limits();
        Limits { memory_bytes: self.job.options.memory.map(Memory::bytes).or(limits.memory_bytes), ..limits }
    }

    /// Returns a spec that runs `program` for this attempt, without resource limits.
    pub(super) fn program(&self, program: &Path, args: Vec<String>) -> Spec {
        Spec {
            v: ATTEMPT_VERSION,
            job: self.id.to_string(),
            attempt: self.attempt,
            epoch: self.epoch,
            program: program.to_string_lossy().into_owned(),
            args,
            env: self.environment(),
            current_dir: self.dir.current_dir(),
            stream_limit_bytes: self.options.config.output_max_bytes.0,
            limits: Limits::default(),
            isolation: self.options.isolation,
            created_file: None,
            submits: false,
        }
    }

    fn no_java(&self, reason: &str) -> String {
        format!(
            "no Java on node {}: {reason}. Set JAVA_HOME or engine.process.java there, or install a runtime (Debian: \
             apt-get install default-jre-headless)",
            self.options.name
        )
    }

    fn created_by(&self) -> Result<CreatedBy, Exit> {
        let text = self.job.spec.configuration.get(CREATED_KEY).unwrap_or(&self.options.config.created);
        text.parse().map_err(|reason: String| failure(ExitClass::BadConfiguration, reason))
    }

    fn created_file(&self) -> PathBuf {
        match self.options.sandbox.level {
            Some(_) => self.dir.signal_dir().join("created"),
            None => self.dir.path().join("created"),
        }
    }

    pub(super) fn package_dir(&self, package: &PackageRef) -> Result<PathBuf, LaunchError> {
        let (name, version) = (&package.id.name, &package.id.version);
        self.store.layout().package(name, version).map_err(|e| self.damaged(package, &e.to_string()))
    }

    pub(super) fn damaged(&self, package: &PackageRef, what: &str) -> LaunchError {
        let text = format!("package {} on node {}: {what}", package.id, self.options.name);
        LaunchError::Package(Box::new(package.clone()), failure(ExitClass::PackageError, text))
    }

    pub(super) fn jar(&self) -> Result<PathBuf, LaunchError> {
        let Some(program) = self.job.spec.jar_package() else { return self.holder_of_entry_class() };
        let jar = self.package_dir(program)?.join(&self.job.spec.jar_file);
        if jar.is_file() {
            return Ok(jar);
        }
        Err(self.damaged(program, &format!("{} is missing", self.job.spec.jar_file)))
    }

    /// The command line of `java`, starting with these JVM options.
    fn command_line(&self, options: Vec<String>) -> Result<CommandLine, LaunchError> {
        let (spec, jar) = (&self.job.spec, self.jar()?);
        let command = JavaCommand {
            options,
            jar: &jar,
            packages: &self.packages()?,
            secret_files: &Vec::from_iter(self.job.options.secret_files.keys().map(PathBuf::from)),
            class: spec.entry_class.as_deref(),
            args: &spec.args,
        };
        command.build(self.dir, &self.options.config).map_err(|error| match error {
            CommandError::Job(exit) => LaunchError::Job(exit),
            CommandError::UnreadableJar(error) => {
                self.damaged(&spec.program, &format!("{} cannot be read: {error}", spec.jar_file))
            }
            CommandError::Disk(error) => self.cannot_write_launch_files(&error),
        })
    }

    /// Returns the job's packages. Its files come before its libraries, so that they can override those.
    fn packages(&self) -> Result<Vec<Package>, LaunchError> {
        let mut roles = Vec::from_iter(self.job.spec.jar_package().map(|package| (package, Role::Program)));
        let files = self.job.file_packages().iter();
        roles.extend(files.map(|package| (package, Role::Files(self.dir.current_dir()))));
        for package in self.job.libraries() {
            let jars = self.files_of(package)?.into_iter().filter(|file| is_jar(file));
            roles.push((package, Role::Library(jars.collect())));
        }
        let located = roles.into_iter().map(|(package, role)| {
            Ok(Package { name: package.id.name.clone(), dir: self.package_dir(package)?, role })
        });
        located.collect()
    }

    pub(super) fn cannot_write_launch_files(&self, error: &std::io::Error) -> LaunchError {
        let text = format!("node {} cannot write the job's launch files: {error}", self.options.name);
        LaunchError::Secrets(failure(ExitClass::CannotStart, text))
    }

    pub(super) fn files_of(&self, package: &PackageRef) -> Result<Vec<PathBuf>, LaunchError> {
        let (name, version) = (&package.id.name, &package.id.version);
        let files = self.store.class_path(name, version, &package.op);
        let files = files.map_err(|e| self.damaged(package, &e.to_string()))?;
        if let Some(gone) = files.iter().find(|file| !file.exists()) {
            let file = gone.file_name().unwrap_or_default().to_string_lossy().into_owned();
            return Err(self.damaged(package, &format!("{file} is missing")));
        }
        Ok(files)
    }

    fn environment(&self) -> BTreeMap<String, String> {
        let spec = &self.job.spec;

        let all = [
            (MARK, Some(self.dir.mark())),
            // The operation id is random, which tells this job from one with the same id in another cluster on this
            // host.
            (JOB_MARK, Some(format!("{}/{}/", self.id, spec.program.op))),
            ("JOB_ID", Some(self.id.to_string())),
            ("JOB_EPOCH", Some(self.epoch.to_string())),
            ("JOB_ATTEMPT", Some(self.attempt.to_string())),
            ("JOB_PARALLELISM", Some(spec.parallelism.to_string())),
            ("JOB_SAVEPOINT_PATH", spec.savepoint_path.clone()),
            ("JOB_RESTORE_MODE", spec.restore_mode.map(|mode| restore_mode_name(mode).into())),
            ("JOB_ALLOW_NON_RESTORED_STATE", Some(spec.allow_non_restored_state.to_string())),
            ("JOB_CREATED_FILE", Some(self.created_file().to_string_lossy().into_owned())),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

pub(super) fn is_jar(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("jar"))
}

/// Finds an executable: a path as given, `java` in JAVA_HOME if that is set, and any other name on PATH.
pub fn find_program(program: &str) -> Result<PathBuf, String> {
    if program.contains('/') {
        return executable(server_runtime::config::expand_path(program)?)
            .ok_or_else(|| format!("{program} is missing or not executable"));
    }
    let java_home = std::env::var_os("JAVA_HOME").filter(|home| program == "java" && !home.is_empty());
    if let Some(home) = java_home {
        let inside = Path::new(&home).join("bin/java");
        let missing = format!("JAVA_HOME is set, but {} is missing or not executable", inside.display());
        return executable(inside).ok_or(missing);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .find_map(|dir| executable(dir.join(program)))
        .ok_or_else(|| format!("`{program}` is not on PATH and JAVA_HOME is not set"))
}

fn executable(path: PathBuf) -> Option<PathBuf> {
    path.metadata().is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0).then_some(path)
}

/// Returns the delay before the next check for the created file, given the time waited so far.
pub(crate) fn poll_interval(waited: Duration) -> Duration {
    (waited / 20).clamp(CREATED_POLL, CREATED_POLL_MAX)
}

/// Returns true if the job has made its created file. A link counts too: following it would tell the job which paths
/// of the host exist.
pub(crate) fn is_present(created_file: &Path) -> bool {
    created_file.symlink_metadata().is_ok()
}

/// Returns true if the job counted as created when it ended. Used for attempts that ended while no JobMaster watched.
pub(crate) fn was_created(spec: &Spec, exit: &ExitRecord) -> bool {
    match &spec.created_file {
        Some(file) => is_present(file),
        None => {
            let lived_ms = exit.ended_at_ms.saturating_sub(exit.started_at_ms);
            exit.is_success() || u128::from(lived_ms) >= ALIVE_AFTER.as_millis()
        }
    }
}

/// Returns true if the entry class has made its file beside the created file, with or without a sandbox.
pub(super) fn has_main_thrown(dir: &AttemptDir) -> bool {
    is_present(&dir.signal_dir().join(MAIN_THREW)) || is_present(&dir.path().join(MAIN_THREW))
}

/// Converts the end of a process to the `Exit` for the job's record: `Ok` if the job finished, `Err` if it failed.
pub(crate) fn judge(dir: &AttemptDir, spec: &Spec, exit: &ExitRecord, created: bool) -> Result<Exit, Exit> {
    let mut end = Exit {
        code: exit.code,
        signal: exit.signal,
        class: None,
        text: String::new(),
        extra: Default::default(),
    };
    if let Some(error) = &exit.error {
        return Err(failure(ExitClass::MainFailed, error.clone()));
    }
    if exit.is_success() && !has_main_thrown(dir) {
        if created || spec.created_file.is_none() {
            return Ok(end);
        }
        end.class = Some(ExitClass::NoJob.to_string());
        end.text = "No jobs included in application.".into();
        return Err(end);
    }
    end.class = Some(ExitClass::MainFailed.to_string());
    end.text = cause::text(dir, spec, exit);
    Err(end)
}

/// Returns true if the attempt ended through no fault of the program: the node lost its lease or died, or the job guard
/// left no record.
pub(crate) fn lost_its_container(exit: Option<&ExitRecord>) -> bool {
    exit.is_none_or(|exit| matches!(exit.cause, Cause::Deadline | Cause::ParentGone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_or_the_sentence_says_where_it_was_looked_for() {
        assert_eq!(find_program("/bin/sh").unwrap(), Path::new("/bin/sh"));
        assert!(find_program("sh").unwrap().ends_with("sh"));
        assert!(find_program("/no/such/program").unwrap_err().contains("/no/such/program"));
        assert!(find_program("no-such-program").unwrap_err().contains("PATH"));
    }

    /// Every look costs a call to the file system, of each job that has not said so yet.
    #[test]
    fn a_main_that_never_makes_it_a_job_is_looked_at_less_and_less_often() {
        let (mut waited, mut looks) = (Duration::ZERO, 0);
        while waited < Duration::from_secs(3600) {
            let pause = poll_interval(waited);
            assert!(pause <= CREATED_POLL.max(waited / 20), "late after {waited:?}");
            waited += pause;
            looks += 1;
        }
        assert!(looks < 3700, "{looks} looks in an hour");
        assert_eq!(poll_interval(Duration::ZERO), CREATED_POLL);
    }
}
