//! Tests whether the node can start Java or Flink, with nothing of any job.
//!
//! A test runs in the sandbox of a job. It starts a JVM as a job would, but has no JAR, option or variable of a run, so
//! no run can make it fail. A test that cannot run, or does not end in time, has no result, because the host may only be busy.

mod end;
mod installation;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::spec::{AttemptDir, ExitRecord, Limits};
use records::record::{Fault, Runtime};
use rustix::process::Signal;

use self::end::End;
pub(crate) use self::end::without_numbers;
use super::flink::application::helper::{FlinkHelper, Task};
use super::flink::conf;
use super::flink::submission::{JAVA_TOO_NEW, configuration};
use super::helper::{Helper, Program};
use super::process::{find_program, lost_its_container};
use crate::config::NodeOptions;
use crate::sandbox::{inherited_variables, java_paths};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Built from `SelfTest.java`. A JVM needs more of its libraries to open a JAR than to print its version.
const JAR: &[u8] = include_bytes!("self-test.jar");
/// A script in place of `java` may read the variables of a job.
const JOB_VARIABLES: [(&str, &str); 6] = [
    ("JOB_ID", "00000000000000000000000000000000"),
    ("JOB_EPOCH", "0"),
    ("JOB_ATTEMPT", "1"),
    ("JOB_PARALLELISM", "1"),
    ("JOB_ALLOW_NON_RESTORED_STATE", "false"),
    ("JOB_CREATED_FILE", "created"),
];
/// The JVM loads Flink's main class, and does not call it. Java 8 ignores the option, and then rejects the arguments or
/// prints Flink's version.
const DRY_RUN: &str = "-XX:+IgnoreUnrecognizedVMOptions --dry-run";

/// What a node tests.
#[derive(Debug, Clone)]
pub(crate) enum Subject {
    Java,
    FlinkClient { program: PathBuf },
    Flink { line: String, home: PathBuf },
}

/// The result of a test.
#[derive(Debug, Clone)]
pub(crate) enum Verdict {
    Passed,
    Failed(Failure),
    /// The test could not run, for this reason.
    Unknown(String),
}

/// A test that has failed.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    /// The cause and the remedy, for [`records::record::Node::set_fault`].
    pub text: String,
    /// `None` if the test started no program.
    end: Option<End>,
}

impl Subject {
    pub(crate) fn runtime(&self) -> Runtime {
        match self {
            Self::Java => Runtime::Java,
            Self::FlinkClient { .. } => Runtime::FlinkClient,
            Self::Flink { line, .. } => Runtime::Flink(line.clone()),
        }
    }

    pub(crate) fn fault(&self) -> Fault {
        match self {
            Self::Java => Fault::JAVA,
            Self::FlinkClient { .. } => Fault::FLINK_CLIENT,
            Self::Flink { line, .. } => Fault::flink(line),
        }
    }

    /// Runs the test. Only one test of a subject may run at a time.
    pub(crate) async fn test(&self, options: &NodeOptions, work_dir: &Path) -> Verdict {
        let name = format!("self-test-{}", self.fault());
        match self {
            Self::Java => self.test_java(options, Helper::new(work_dir, &name)).await,
            Self::FlinkClient { program } => {
                let home = program.ancestors().nth(2).unwrap_or(program);
                self.test_flink(options, program, "--version", FlinkHelper::new(work_dir, &name, home)).await
            }
            Self::Flink { home, .. } => {
                let (script, inspected) = (home.join(installation::CONSOLE), home.clone());
                if let Err(cause) = blocking(move || installation::inspect(&inspected)).await {
                    return Verdict::Failed(self.failure(&cause));
                }
                // The installation's own scripts may start a process in another way.
                if !script.exists() {
                    return Verdict::Passed;
                }
                let inspected = home.clone();
                if let Err(cause) = blocking(move || installation::inspect_jars(&inspected)).await {
                    return Verdict::Failed(self.failure(&cause));
                }
                self.test_flink(options, &script, "taskexecutor", FlinkHelper::new(work_dir, &name, home))
                    .await
            }
        }
    }

    async fn test_java(&self, options: &NodeOptions, helper: Helper) -> Verdict {
        let java = options.config.java.clone();
        let (path, tools) =
            match blocking(move || find_program(&java).map(|path| (java_paths(&path), path))).await {
                Ok((tools, path)) => (path, tools),
                Err(cause) => return Verdict::Failed(self.failure(&cause)),
            };
        let jar = helper.dir.launch_dir().join("self-test.jar");
        // A script may do anything with a class, such as start it in a container.
        let is_in_installation = tools.len() > 1;
        let args = if is_in_installation {
            vec!["-cp".into(), jar.display().to_string(), "SelfTest".into()]
        } else {
            vec!["-version".into()]
        };
        // A run may state its own memory.
        let limits = Limits { memory_bytes: None, ..options.limits() };
        let program =
            Program { path: path.clone(), args, variables: job_variables(), limits, timeout: TIMEOUT };
        let dir = helper.dir.launch_dir();
        let prepare = move || fs::create_dir_all(dir).and_then(|()| fs::write(jar, JAR)).map(|()| tools);
        let exit = helper.run(options, program, prepare).await;
        self.judge(&path, &helper.dir, exit, inherited_options(options)).await
    }

    async fn test_flink(
        &self,
        options: &NodeOptions,
        script: &Path,
        argument: &str,
        helper: FlinkHelper,
    ) -> Verdict {
        let script = script.to_owned();
        let found = blocking(move || {
            let settings = conf::read(&configuration(&script)).unwrap_or_default();
            find_program(&script.to_string_lossy()).map(|script| (script, settings))
        });
        let (program, settings) = match found.await {
            Ok(found) => found,
            Err(cause) => return Verdict::Failed(self.failure(&cause)),
        };
        let mut variables = job_variables();
        variables.insert("JVM_ARGS".to_owned(), DRY_RUN.to_owned());
        let task = Task {
            program: program.clone(),
            args: vec![argument.to_owned()],
            variables,
            settings: installation::untested_options(&settings),
            files: Vec::new(),
            timeout: TIMEOUT,
        };
        let exit = helper.until_exit(options, task).await;
        let mut jvm_options = inherited_options(options);
        jvm_options.extend(installation::jvm_options(&settings).map(|(_, value)| value.clone()));
        self.judge(&program, helper.dir(), exit, jvm_options).await
    }

    async fn judge(
        &self,
        program: &Path,
        dir: &AttemptDir,
        exit: Result<ExitRecord, String>,
        jvm_options: Vec<String>,
    ) -> Verdict {
        let exit = match exit {
            Ok(exit) if exit.is_success() => return Verdict::Passed,
            Ok(exit) if lost_its_container(Some(&exit)) || exit.signal == Some(Signal::KILL.as_raw()) => {
                return Verdict::Unknown(format!("{} was killed", program.display()));
            }
            Ok(exit) => exit,
            Err(reason) => return Verdict::Unknown(reason),
        };
        if let Some(error) = &exit.error {
            return Verdict::Failed(self.failure(error));
        }
        let dir = dir.clone();
        let Some(end) = blocking(move || End::read(&dir)).await else {
            return Verdict::Unknown("its exit record is unreadable".to_owned());
        };
        let cause = format!("{} {}", program.display(), end.describe(&jvm_options));
        Verdict::Failed(Failure { end: Some(end), ..self.failure(&cause) })
    }

    /// Words a failure.
    pub(crate) fn failure(&self, cause: &str) -> Failure {
        let (what, remedy) = match self {
            Self::Java => (
                "Java, and takes no jobs that need it".to_owned(),
                "Install or repair Java there, or set engine.process.java",
            ),
            Self::FlinkClient { .. } => (
                "Flink's client, and submits no jobs to the session cluster".to_owned(),
                "Repair engine.flink.home or its Java",
            ),
            Self::Flink { line, .. } => (
                format!("Flink {line}, and takes none of its applications"),
                "Repair that installation or its Java",
            ),
        };
        let is_too_new = cause.contains(JAVA_TOO_NEW.0) && !matches!(self, Self::Java);
        let remedy = if is_too_new { JAVA_TOO_NEW.1 } else { remedy };
        Failure { text: format!("cannot start {what}: {}. {remedy}", cause.trim_end_matches('.')), end: None }
    }
}

impl Failure {
    /// True if the attempt in `dir` has ended exactly like the test, so that its main() has not started. Reads the disk.
    pub(crate) fn explains(&self, dir: &AttemptDir) -> bool {
        self.end.as_ref().zip(End::read(dir)).is_some_and(|(test, attempt)| test.explains(&attempt))
    }
}

pub(super) fn job_variables() -> BTreeMap<String, String> {
    JOB_VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Returns the JVM options in the variables that jobs inherit.
fn inherited_options(options: &NodeOptions) -> Vec<String> {
    let of_jvm = inherited_variables(options).filter(|(name, _)| name.to_string_lossy().contains("JAVA_"));
    of_jvm.filter_map(|(_, value)| value.into_string().ok()).collect()
}
