//! Tests whether the node can start Java or Flink, with nothing of any job.
//!
//! A test runs in the sandbox of a job. It starts a JVM as a job would, and ends before any main() is called. It has no
//! JAR, option or variable of a run, so no run can make it fail. A test that cannot run, or does not end in time, has no
//! result: a busy host is not a broken one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flink_rest::sensitive::contains_secret;
use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord, Limits};
use records::applications::jvm_port;
use records::record::{Fault, Runtime};
use rustix::process::Signal;

use super::flink::application::helper::{FlinkHelper, Task};
use super::flink::conf::{self, Setting};
use super::flink::installations::line_of;
use super::flink::submission::{JAVA_TOO_NEW, configuration};
use super::helper::{Helper, Program};
use super::process::{find_program, lost_its_container};
use crate::blocking::blocking;
use crate::config::NodeOptions;
use crate::sandbox::java_paths;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The lines of each stream that are read, and those that a fault quotes.
const READ_LINES: usize = 500;
const QUOTED_LINES: usize = 2;
const QUOTED_CHARS: usize = 300;
/// The starts of the lines that a JVM prints about its options, whether or not it starts.
const NOTICES: [&str; 3] = ["Picked up ", "NOTE: Picked up ", "WARNING: "];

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

/// How a program has ended, without the numbers in its output, which differ between two runs.
#[derive(Debug, Clone)]
struct End {
    status: (Option<i32>, Option<i32>),
    lines: BTreeSet<String>,
}

impl Subject {
    pub fn runtime(&self) -> Runtime {
        match self {
            Self::Java => Runtime::Java,
            Self::FlinkClient { .. } => Runtime::FlinkClient,
            Self::Flink { line, .. } => Runtime::Flink(line.clone()),
        }
    }

    pub fn fault(&self) -> Fault {
        match self {
            Self::Java => Fault::JAVA,
            Self::FlinkClient { .. } => Fault::FLINK_CLIENT,
            Self::Flink { line, .. } => Fault::flink(line),
        }
    }

    /// Runs the test. Only one test of a subject may run at a time.
    pub async fn test(&self, options: &NodeOptions, work_dir: &Path) -> Verdict {
        let name = format!("self-test-{}", self.fault());
        match self {
            Self::Java => self.test_java(options, Helper::new(work_dir, &name)).await,
            Self::FlinkClient { program } => {
                let home = program.ancestors().nth(2).unwrap_or(program);
                self.test_flink(options, program, FlinkHelper::new(work_dir, &name, home)).await
            }
            Self::Flink { home, .. } => {
                let (program, inspected) = (home.join("bin/flink"), home.clone());
                if let Err(cause) = blocking(move || inspect(&inspected)).await {
                    return Verdict::Failed(self.failure(&cause));
                }
                if !program.exists() {
                    return Verdict::Unknown(format!("{} is missing", program.display()));
                }
                self.test_flink(options, &program, FlinkHelper::new(work_dir, &name, home)).await
            }
        }
    }

    async fn test_java(&self, options: &NodeOptions, helper: Helper) -> Verdict {
        let java = options.host.java.clone();
        let path = match blocking(move || find_program(&java)).await {
            Ok(path) => path,
            Err(cause) => return Verdict::Failed(self.failure(&cause)),
        };
        // A run may state its own memory.
        let limits = Limits { memory_bytes: None, ..options.limits() };
        let (args, variables) = (vec!["-version".to_owned()], BTreeMap::new());
        let (program, java) =
            (Program { path: path.clone(), args, variables, limits, timeout: TIMEOUT }, path.clone());
        let exit = helper.run(options, program, move || Ok(java_paths(&java))).await;
        self.judge(&path, &helper.dir, exit).await
    }

    async fn test_flink(&self, options: &NodeOptions, program: &Path, helper: FlinkHelper) -> Verdict {
        let script = program.to_owned();
        let found = blocking(move || {
            let settings = conf::read(&configuration(&script)).unwrap_or_default();
            find_program(&script.to_string_lossy()).map(|script| (script, settings))
        });
        let (program, installation) = match found.await {
            Ok(found) => found,
            Err(cause) => return Verdict::Failed(self.failure(&cause)),
        };
        // The JVM loads Flink's main class, and does not call it. Java 8 ignores the option, and prints Flink's version.
        let variables = BTreeMap::from([(
            "JVM_ARGS".to_owned(),
            "-XX:+IgnoreUnrecognizedVMOptions --dry-run".to_owned(),
        )]);
        let (args, settings) = (vec!["--version".to_owned()], self.untested_options(&installation));
        let task =
            Task { program: program.clone(), args, variables, settings, files: Vec::new(), timeout: TIMEOUT };
        let exit = helper.until_exit(options, task).await;
        self.judge(&program, helper.dir(), exit).await
    }

    /// Returns settings that turn off those JVM options of an installation that could fail only in the test: they open a
    /// port that a job may have, load an agent, or need a job's variables.
    fn untested_options(&self, installation: &BTreeMap<String, String>) -> Vec<Setting> {
        let is_untested = |key: &String, value: &String| {
            let opens_port = jvm_port(&BTreeMap::from([(key.clone(), value.clone())])).is_some();
            let is_of_client = key.ends_with(".client") && !matches!(self, Self::FlinkClient { .. });
            opens_port || is_of_client || value.contains("agent") || value.contains(['$', '`', '"', '\''])
        };
        let options =
            installation.iter().filter(|(key, _)| key.starts_with("env.java.") && key.contains("opts"));
        // An empty value would let the scripts fall back to another key.
        options
            .filter(|(key, value)| is_untested(key, value))
            .map(|(key, _)| (key.clone(), "-Dself-test".to_owned()))
            .collect()
    }

    async fn judge(&self, program: &Path, dir: &AttemptDir, exit: Result<ExitRecord, String>) -> Verdict {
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
        let lines = blocking(move || output(&dir)).await;
        let status = match (exit.code, exit.signal) {
            (Some(code), _) => format!("exits with code {code}"),
            (None, signal) => format!("is killed by signal {}", signal.unwrap_or_default()),
        };
        let cause = format!("{} {status}: {}", program.display(), quote(&lines));
        let end = Some(End::of(&exit, &lines));
        Verdict::Failed(Failure { end, ..self.failure(cause.trim_end_matches([':', ' '])) })
    }

    /// Words a failure.
    pub fn failure(&self, cause: &str) -> Failure {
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
    /// True if an attempt has ended exactly like the test, so that its main() has not started: it has the same exit
    /// status, and has printed only what the test has. Silence proves nothing, because whatever broke Java may also have
    /// killed a main() that ran. Reads the disk.
    pub fn explains(&self, dir: &AttemptDir, exit: &ExitRecord) -> bool {
        let attempt = End::of(exit, &output(dir));
        self.end.as_ref().is_some_and(|test| test.covers(&attempt))
    }
}

impl End {
    fn of(exit: &ExitRecord, lines: &[String]) -> Self {
        Self {
            status: (exit.code, exit.signal),
            lines: lines.iter().map(|line| without_numbers(line)).collect(),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        self.status == other.status && !other.lines.is_empty() && other.lines.is_subset(&self.lines)
    }
}

/// Replaces each run of digits by `0`.
pub(crate) fn without_numbers(text: &str) -> String {
    let mut plain: Vec<char> = text.chars().map(|it| if it.is_ascii_digit() { '0' } else { it }).collect();
    plain.dedup_by(|next, last| *next == '0' && *last == '0');
    plain.into_iter().collect()
}

/// Returns why the node could not prepare a process of this installation.
fn inspect(home: &Path) -> Result<(), String> {
    line_of(home)?;
    for script in ["bin/standalone-job.sh", "bin/taskmanager.sh"] {
        find_program(&home.join(script).to_string_lossy())?;
    }
    conf::read(&configuration(&home.join("bin/taskmanager.sh"))).map(drop)
}

/// Returns the lines of stderr and then of stdout, without the JVM's notices.
fn output(dir: &AttemptDir) -> Vec<String> {
    let streams = ["stderr", "stdout"].map(|stream| logs::last_lines(dir.path(), stream, READ_LINES));
    let is_message = |line: &&str| !line.trim().is_empty() && !NOTICES.iter().any(|it| line.starts_with(it));
    streams.iter().flat_map(|stream| stream.lines()).filter(is_message).map(Into::into).collect()
}

/// Every viewer reads a fault, and a JVM quotes the options that it rejects.
fn quote(lines: &[String]) -> String {
    let quoted = lines.iter().filter(|line| !line.starts_with(char::is_whitespace) && !contains_secret(line));
    let quoted = Vec::from_iter(quoted.take(QUOTED_LINES).map(|line| line.trim())).join("; ");
    quoted.chars().filter(|it| !it.is_control()).take(QUOTED_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(code: i32, lines: &[&str]) -> End {
        End { status: (Some(code), None), lines: lines.iter().map(|line| without_numbers(line)).collect() }
    }

    #[test]
    fn only_an_attempt_that_ends_exactly_like_the_test_has_not_started() {
        let test = end(
            1,
            &["[0.003s][warning] Failed to start thread", "Error occurred during initialization of VM"],
        );
        assert!(test.covers(&end(1, &["[0.12s][warning] Failed to start thread"])));
        for started in [
            end(2, &["Error occurred during initialization of VM"]),
            end(1, &["step 1", "Error occurred during initialization of VM"]),
            end(1, &["17", "Error occurred during initialization of VM"]),
            end(1, &[]),
        ] {
            assert!(!test.covers(&started), "{started:?}");
        }
    }

    #[test]
    fn a_fault_quotes_no_secret_and_no_stack_frame() {
        let lines = ["Unrecognized option: -Ddb.password=x", "\tat a.B", "Error: no \u{1b}VM", "b", "c"];
        assert_eq!(quote(&lines.map(String::from)), "Error: no VM; b");
    }

    #[test]
    fn options_that_could_fail_only_in_the_test_are_left_out() {
        let installation = [
            ("env.java.opts.all", "-Dcom.sun.management.jmxremote.port=9010"),
            ("env.java.opts", "-Xlog:gc:${FLINK_LOG_PREFIX}.gc"),
            ("env.java.opts.client", "-Xmx1m"),
            ("env.java.default-opts.all", "-XX:+UseG1GC"),
            ("env.java.home", "/opt/agent-java"),
        ];
        let installation = installation.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let subject = Subject::Flink { line: "1.20".into(), home: PathBuf::new() };
        let keys = Vec::from_iter(subject.untested_options(&installation).into_iter().map(|(key, _)| key));
        assert_eq!(keys, ["env.java.opts", "env.java.opts.all", "env.java.opts.client"]);
    }
}
