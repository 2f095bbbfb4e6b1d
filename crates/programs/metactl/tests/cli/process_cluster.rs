//! Runs a secured cluster of separate processes that runs jobs. A shell script stands in for Java.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use testkit::{Cluster, ClusterOptions, Ctl, eventually};

use crate::exit;

/// The longest wait for any condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces Java. The job's first argument selects one of the behaviours of [`FakeJob`]. Creating the file
/// `JOB_CREATED_FILE` signals that the job was created, which completes its run.
const JAVA: &str = r#"#!/bin/sh
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
while [ $# -gt 0 ]; do case $1 in -cp) class_path=${2#*:}; shift 3;; -*) shift;; *) break;; esac; done
verb=$2; shift 2
case $verb in throw) echo boom >&2; exit 1;; stuck) exec sleep 86400;; esac
: > "$JOB_CREATED_FILE"
case $verb in
  finish) echo "$*";;
  fail) echo "it broke" >&2; exit 3;;
  variable) printenv "$1" || echo unset;;
  flood) seq "$1";;
  shell) sh -ec "$1";;
  class_path) echo "$class_path";;
  until) echo "attempt $JOB_ATTEMPT"; while [ ! -e "$1" ]; do sleep 0.05; done; cat "$1";;
  fail_after) echo "attempt $JOB_ATTEMPT"; while [ ! -e "$1" ]; do sleep 0.05; done; cat "$1" >&2; exit 3;;
esac
"#;

/// What a job does under the fake Java. Unless noted, it first signals its creation, which completes its run.
#[derive(Clone, Copy)]
pub(crate) enum FakeJob<'a> {
    /// Prints its arguments, and succeeds.
    Finishes,
    /// Prints "it broke" on stderr, and exits with code 3.
    Fails,
    /// Prints "boom" on stderr, and exits with code 1 before it signals its creation.
    FailsBeforeCreation,
    /// Runs forever, and never signals its creation.
    HangsBeforeCreation,
    /// Prints the value of this environment variable, or "unset".
    PrintsVariable(&'a str),
    /// Prints the numbers from 1 to this one, each on its own line.
    CountsTo(u32),
    PrintsClassPath,
    /// Runs this shell script, which ends at the first command that fails.
    Runs(&'a str),
    /// Prints "attempt N", and waits until this file exists. Then copies the file to stdout, and succeeds.
    WaitsFor(&'a Path),
    /// Prints "attempt N", and waits until this file exists. Then copies the file to stderr, and exits with code 3.
    WaitsThenFails(&'a Path),
}

impl FakeJob<'_> {
    /// Returns the program arguments that select this behaviour in [`JAVA`].
    pub(crate) fn args(self) -> Vec<String> {
        match self {
            Self::Finishes => vec!["finish".into()],
            Self::Fails => vec!["fail".into()],
            Self::FailsBeforeCreation => vec!["throw".into()],
            Self::HangsBeforeCreation => vec!["stuck".into()],
            Self::PrintsVariable(name) => vec!["variable".into(), name.into()],
            Self::CountsTo(last) => vec!["flood".into(), last.to_string()],
            Self::Runs(script) => vec!["shell".into(), script.into()],
            Self::PrintsClassPath => vec!["class_path".into()],
            Self::WaitsFor(file) => vec!["until".into(), file.display().to_string()],
            Self::WaitsThenFails(file) => vec!["fail_after".into(), file.display().to_string()],
        }
    }
}

/// Builds the arguments of a `run submit` of a [`FakeJob`].
pub(crate) struct Submission {
    trigger: String,
    flags: Vec<String>,
    program_args: Vec<String>,
}

impl Submission {
    pub(crate) fn new(trigger: &str, job: FakeJob<'_>) -> Self {
        Self { trigger: trigger.to_owned(), flags: Vec::new(), program_args: job.args() }
    }

    pub(crate) fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().copied().map(str::to_owned));
        self
    }

    pub(crate) fn program_arg(mut self, arg: &str) -> Self {
        self.program_args.push(arg.to_owned());
        self
    }

    pub(crate) fn words(&self) -> Vec<String> {
        let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
        let mut words = Vec::from(["run", "submit", "--trigger-id", &self.trigger].map(str::to_owned));
        words.extend_from_slice(&self.flags);
        words.extend([jar, "--"].map(str::to_owned));
        words.extend_from_slice(&self.program_args);
        words
    }
}

/// One replica, one dispatcher, and two nodes with four slots each.
pub(crate) struct ProcessCluster {
    dir: tempfile::TempDir,
    pub processes: Cluster,
    pub ctl: Ctl,
}

impl ProcessCluster {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts the cluster with additional config settings.
    pub(crate) fn start_with(settings: &[(&str, &str)]) -> Self {
        let dir = testkit::sandbox::writable_directory();
        let (replicas, dispatchers, nodes) = (1, 1, 2);
        let mut options = ClusterOptions::new(replicas, dispatchers, nodes)
            .java(JAVA)
            .share(dir.path())
            // A job counts as created only once it creates `JOB_CREATED_FILE`.
            .set("engine.process.created", "signal")
            .set("node.slots", "4")
            // A short lease, so that the jobs of a killed node soon move.
            .set("node.lease", "4s")
            .set("node.keep-alive", "500ms")
            .set("node.lease.margin", "1s");
        for (key, value) in settings {
            options = options.set(key, *value);
        }
        let processes = Cluster::start(&options);
        let ctl = processes.ctl();
        Self { dir, processes, ctl }
    }

    /// Returns a path in a directory that both the test and the jobs can write to.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The flags with which the administrator uses only a dispatcher.
    pub(crate) fn via_dispatcher(&self) -> String {
        format!("{} --dispatcher {}", self.processes.credential_flags(), self.processes.dispatchers[0])
    }

    pub(crate) fn run(&self, words: &[String]) -> Output {
        self.ctl.run(&words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Runs a command line, and asserts that it exits with `code` and prints `expected` on stdout or stderr.
    #[track_caller]
    pub(crate) fn expect(&self, line: &str, code: i32, expected: &str) {
        assert_exit(line, &self.run(&words(line)), code, expected);
    }

    /// Runs a command line, and asserts that it succeeds.
    #[track_caller]
    pub(crate) fn succeeds(&self, line: &str) {
        self.expect(line, exit::OK, "");
    }

    /// Submits a run, and asserts that the command exits with `code` and prints `expected` on stdout or stderr.
    #[track_caller]
    pub(crate) fn expect_submit(&self, submission: &Submission, code: i32, expected: &str) {
        let words = submission.words();
        assert_exit(&words.join(" "), &self.run(&words), code, expected);
    }

    /// Starts `metactl` with stdout and stderr on pipes.
    pub(crate) fn spawn(&self, words: &[String]) -> Child {
        // The limit ends a read from the child's pipes if the expected output never comes.
        let mut command = Command::new("timeout");
        command.args(["120", env!("CARGO_BIN_EXE_metactl")]);
        command.arg("--endpoints").arg(self.processes.endpoints.join(",")).args(words);
        command.env("METACTL_CONTEXT", self.processes.context());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    pub(crate) fn status(&self, trigger: &str) -> Value {
        self.ctl.json(&["run", "status", trigger])
    }

    pub(crate) fn wait_until_run_completes(&self, trigger: &str) {
        eventually(TIMEOUT, "the run completes", || {
            let status = self.status(trigger);
            if status["status"] == "COMPLETED" { Ok(()) } else { Err(status.to_string()) }
        });
    }

    /// Waits until the run's job is in `state`, and returns the job id.
    pub(crate) fn wait_for_job_state(&self, trigger: &str, state: &str) -> String {
        eventually(TIMEOUT, state, || {
            let words: Vec<_> = ["-o", "json", "run", "status", trigger].map(str::to_owned).into();
            let status: Value = serde_json::from_slice(&self.run(&words).stdout).unwrap_or_default();
            let has_state = status["jobState"] == state;
            if has_state { Ok(status["job"].as_str().unwrap().to_owned()) } else { Err(status.to_string()) }
        })
    }
}

/// Asserts that a command exited with `code` and printed `expected` on stdout or stderr.
#[track_caller]
pub(crate) fn assert_exit(what: &str, output: &Output, code: i32, expected: &str) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{what}: {out}{err}");
    assert!(out.contains(expected) || err.contains(expected), "{what}: expected \"{expected}\": {out}{err}");
}

/// Splits a command line at its spaces.
pub(crate) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Reads one line, including its line break.
pub(crate) fn read_line(from: &mut impl std::io::BufRead) -> String {
    let mut line = String::new();
    from.read_line(&mut line).unwrap();
    line
}

/// Writes a file atomically, so that a job that waits for it never reads a part.
pub(crate) fn write_atomically(file: &Path, text: &str) {
    let part = file.with_extension("part");
    std::fs::write(&part, text).unwrap();
    std::fs::rename(part, file).unwrap();
}
