//! Tests how a node submits jobs to a Flink session cluster and monitors them, against a fake Flink. The tests in
//! `contract` also run against a real one.
//!
//! A node with a Flink installation runs main() in Flink's CLI (`tests/fake-flink/bin/flink`). A node without one
//! uploads the JAR, and main() runs in the JobManager. In both cases the entry class selects what main() does.
//! [`flink_main`] names those classes. The fakes' exceptions have placeholder classes, such as `a.B`.
//!
//! A *run* is one request to execute main(). `is_created()` on a run's job record means that main() has created the job
//! in Flink.

mod after_submission;
mod applications;
mod contract;
mod deployment;
mod election;
pub(crate) mod fake;
mod faults;
mod flink_main;
mod main_outcomes;
mod parameters;
mod release;
mod replacements;
mod tls;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fake::FakeFlink;
use jobmaster::NodeOptions;
use records::JobId;
use records::record::{Engine, Job, JobSpec, JobState, PackageRef};
use testkit::eventually_async;

use crate::common;
use crate::common::{Cluster, TestNode, deploy, spec};

/// An in-memory store and a fake Flink cluster.
struct Fixture {
    cluster: Cluster,
    flink: Arc<FakeFlink>,
    /// HOST:PORT of the fake cluster's REST API.
    address: String,
}

impl Fixture {
    async fn new() -> Self {
        let (flink, address) = FakeFlink::start().await;
        Self { cluster: Cluster::new().await, flink, address }
    }

    /// Creates the fixture, starts a node that has Flink's CLI, and creates a package on it.
    async fn with_a_node() -> (Self, TestNode, PackageRef) {
        let fixture = Self::new().await;
        let a = fixture.node("a").await;
        let program = deploy(&fixture.cluster, &a, "app").await;
        (fixture, a, program)
    }

    /// Creates the fixture, starts a node that has no Flink installation, and creates a package on it.
    async fn with_a_node_without_cli() -> (Self, TestNode, PackageRef) {
        let fixture = Self::new().await;
        let mut options = fixture.options("a");
        options.config.flink_home = PathBuf::new();
        let a = fixture.cluster.node_with(options).await;
        let program = deploy(&fixture.cluster, &a, "app").await;
        (fixture, a, program)
    }

    fn options(&self, name: &str) -> NodeOptions {
        let mut options = self.cluster.options(name);
        options.config.flink_rest = vec![self.address.clone()];
        options.config.flink_home = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake-flink").into();
        options
    }

    async fn node(&self, name: &str) -> TestNode {
        self.cluster.node_with(self.options(name)).await
    }

    /// Returns the spec of a Flink job. Its first argument is the fake cluster's directory, followed by `extra_args`.
    fn spec(&self, program: &PackageRef, class: &str, extra_args: &[&str]) -> JobSpec {
        let directory = self.flink.path().to_str().unwrap().to_owned();
        // The parallelism exceeds every node's slots, because only the Flink cluster's slots count.
        JobSpec {
            engine: Engine::Flink,
            parallelism: 100,
            ..spec(program, class, &[&[directory.as_str()], extra_args].concat())
        }
    }

    async fn admit(&self, program: &PackageRef, class: &str, extra_args: &[&str]) -> JobId {
        self.cluster.admit(self.spec(program, class, extra_args)).await
    }

    /// Waits until main() has been started `count` times.
    async fn until_main_starts(&self, count: usize) {
        eventually_async(common::TIMEOUT, "main()", || async {
            let now = self.flink.main_starts();
            if now == count { Ok(()) } else { Err(format!("main() was started {now} times")) }
        })
        .await;
    }

    /// Waits until the Flink cluster has the job in `state`.
    async fn until_state(&self, job: &JobId, state: &str) {
        eventually_async(common::TIMEOUT, state, || async {
            let now = self.flink.state(job);
            if now.as_deref() == Some(state) { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_ends_in_the_state_that_flink_reports() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    for (flink_state, state, exit_class) in [
        ("FINISHED", JobState::Finished, None),
        ("FAILED", JobState::Failed, Some("a.B")),
        ("CANCELED", JobState::Canceled, Some("CANCELED")),
    ] {
        let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
        fixture.cluster.until_running(&job).await;
        fixture.flink.set(&job, flink_state);
        let (ended, exit, record) = fixture.cluster.until_ended(&job).await;
        assert_eq!((ended, exit.class.as_deref()), (state, exit_class), "{exit:?}");
        assert!(record.is_created());
        if flink_state == "FAILED" {
            assert_eq!(exit.text, "a.B: a task failed\nCaused by: c.D: boom");
        }
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_submission_reports_the_cause() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    for (class, cause) in [
        (
            flink_main::THROWS,
            "a.B: The main method caused an error\nCaused by: java.lang.IllegalStateException: boom",
        ),
        (
            flink_main::CANNOT_REACH_DATABASE,
            "a.B: The main method caused an error\nCaused by: java.net.ConnectException: orders",
        ),
        (flink_main::SUBMITS_NOTHING, "No jobs included in application."),
        (
            flink_main::SUBMITS_JOB_THAT_CANNOT_START,
            "x.JobInitializationException: a task failed\nCaused by: c.D: boom",
        ),
    ] {
        let (state, exit, record) =
            fixture.cluster.until_ended(&fixture.admit(&program, class, &[]).await).await;
        assert_eq!(state, JobState::Failed);
        assert_eq!(exit.text.as_str(), cause);
        assert!(!record.is_created());
        assert_eq!(record.main_starts(), 1, "{class}");
    }
    a.stop().await;
}

/// The fake CLI is a script that the node cannot give an argument file, so every account can read its command line. It
/// fails with that command line, then "Caused by: " and the last line of its configuration file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runs_settings_are_on_no_public_command_line() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let mut spec = fixture.spec(&program, flink_main::FAILS_WITH_COMMAND_LINE, &[]);
    // A parallelism of 1 is what a run has if the user states none.
    spec.parallelism = 1;
    spec.configuration.insert("s3.endpoint".into(), "hunter2".into());
    let job = fixture.cluster.admit(spec).await;
    let exit = fixture.cluster.until_exit(&job).await;
    let (line, file) = exit.text.split_once("Caused by: ").unwrap();
    assert!(!line.contains("hunter2"), "{line}");
    assert!(!line.contains(" -p "), "the run has no parallelism, so Flink's default applies: {line}");
    assert_eq!(file, r#""s3.endpoint": "hunter2""#);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_with_jvm_options_and_variables_waits_for_a_node_with_the_cli_which_receives_them() {
    let (fixture, without_cli, program) = Fixture::with_a_node_without_cli().await;
    let pairs =
        [("env.java.opts.client", "-Xss2m -Da='b c'"), ("containerized.master.env.GREETING", "hello")];
    let job = fixture
        .cluster
        .admit(crate::launch::configured(
            fixture.spec(&program, flink_main::FAILS_WITH_ENVIRONMENT, &[]),
            &pairs,
        ))
        .await;
    // Only the CLI can apply these settings. The wait reason names the setting that gives a node a CLI.
    let names_the_key = |why: &str| why.contains("engine.flink.home");
    fixture
        .cluster
        .until_job(&job, "the reason", |job| job.waiting.as_deref().is_some_and(names_the_key))
        .await;
    let with_cli = fixture.node("b").await;
    let exit = fixture.cluster.until_exit(&job).await;
    // The fake CLI fails with its command line, then "Caused by: ", `$GREETING`, `$JVM_ARGS` and the file `jvm-options`.
    let (line, environment) = exit.text.split_once("Caused by: ").unwrap();
    assert!(!line.contains("GREETING"), "{line}");
    assert_eq!(environment, r#"hello @../jvm-options "-Xss2m" "-Da=b c""#);
    with_cli.stop().await;
    without_cli.stop().await;
}

/// The CLI dies by SIGKILL, as when the kernel runs out of memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_submission_is_retried_up_to_five_attempts() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let job = fixture.admit(&program, flink_main::IS_KILLED_ONCE, &[]).await;
    fixture.cluster.until_running(&job).await;
    assert_eq!(fixture.flink.main_starts(), 2);
    let job = fixture.admit(&program, flink_main::IS_ALWAYS_KILLED, &[]).await;
    let (state, exit, _) = fixture.cluster.until_ended(&job).await;
    assert_eq!((state, exit.signal), (JobState::Failed, Some(libc::SIGKILL)));
    assert_eq!(
        fixture.flink.main_starts(),
        2 + 5,
        "expected two starts of the first job and five of the second"
    );
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_installation_main_runs_in_the_job_manager() {
    let (fixture, a, program) = Fixture::with_a_node_without_cli().await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&job).await;
    fixture.flink.set(&job, "FINISHED");
    assert_eq!(fixture.cluster.until_final_state(&job).await, JobState::Finished);
    let (state, exit, _) =
        fixture.cluster.until_ended(&fixture.admit(&program, flink_main::THROWS, &[]).await).await;
    let cause = "a.B: Could not execute application.\nCaused by: java.lang.IllegalStateException: boom";
    assert_eq!((state, exit.text.as_str()), (JobState::Failed, cause));
    assert_eq!(fixture.flink.main_starts(), 2);
    assert_eq!(fixture.flink.jars(), 0, "the uploaded JARs must be deleted");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_kills_its_job_manager_runs_at_most_five_times() {
    let (fixture, a, program) = Fixture::with_a_node_without_cli().await;
    let (state, exit, _) =
        fixture.cluster.until_ended(&fixture.admit(&program, flink_main::KILLS_JOB_MANAGER, &[]).await).await;
    assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("NO_ANSWER")));
    assert_eq!(fixture.flink.main_starts(), 5);
    a.stop().await;
}

/// A main() that runs in the JobManager cannot be stopped, so the node cancels the job that it submits later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_cancelled_run_submits_late_is_cancelled_when_it_appears() {
    let (fixture, a, program) = Fixture::with_a_node_without_cli().await;
    let resume_file = fixture.flink.path().join("go-on");
    let job =
        fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &[resume_file.to_str().unwrap()]).await;
    fixture.until_main_starts(1).await;
    fixture.cluster.cancel(&job).await;
    assert_eq!(fixture.cluster.until_final_state(&job).await, JobState::Canceled);
    fs::write(resume_file, "").unwrap();
    fixture.until_state(&job, "CANCELED").await;
    eventually_async(common::TIMEOUT, "the uploaded JAR is deleted", || async {
        if fixture.flink.jars() == 0 { Ok(()) } else { Err(String::new()) }
    })
    .await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_takes_over_a_running_job_without_running_main_again() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&job).await;
    let b = fixture.node("b").await;
    a.stop().await;
    let is_on_b =
        |job: &Job| job.state == JobState::Running && job.attempts.last().unwrap().owner.node == "b";
    fixture.cluster.until_job(&job, "node b to own the job", is_on_b).await;
    fixture.flink.set(&job, "FINISHED");
    assert_eq!(fixture.cluster.until_final_state(&job).await, JobState::Finished);
    assert_eq!(fixture.flink.main_starts(), 1);
    b.stop().await;
}

#[derive(PartialEq)]
enum JobManager {
    KeepsRunning,
    Restarts,
}

/// Revokes the node's lease while main() runs, so that the outcome of the submission is unknown. A retry is safe only
/// if the JobManager has not restarted, because a restarted one forgets the jobs that have ended. Creating the returned
/// file lets main() continue.
async fn lose_lease_during_main(job_manager: JobManager) -> (Fixture, TestNode, JobId, PathBuf) {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let resume_file = fixture.flink.path().join("go-on");
    let job =
        fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &[resume_file.to_str().unwrap()]).await;
    fixture.until_main_starts(1).await;
    if job_manager == JobManager::Restarts {
        fixture.flink.starts.fetch_add(1, Ordering::SeqCst);
    }
    let lease = a.node.session().borrow().as_ref().unwrap().lease;
    fixture.cluster.kv.revoke(lease);
    (fixture, a, job, resume_file)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_submission_is_retried_if_the_job_manager_has_not_restarted() {
    let (fixture, a, job, resume_file) = lose_lease_during_main(JobManager::KeepsRunning).await;
    fixture.until_main_starts(2).await;
    fs::write(resume_file, "").unwrap();
    fixture.cluster.until_running(&job).await;
    fixture.flink.set(&job, "FINISHED");
    assert_eq!(fixture.cluster.until_final_state(&job).await, JobState::Finished);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_submission_is_not_retried_after_a_job_manager_restart() {
    let (fixture, a, job, _) = lose_lease_during_main(JobManager::Restarts).await;
    let (state, exit, record) = fixture.cluster.until_ended(&job).await;
    assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("OUTCOME_UNKNOWN")));
    assert!(!record.is_created());
    assert_eq!(fixture.flink.main_starts(), 1);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_is_cancelled_in_flink_even_if_it_arrives_there_late() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&job).await;
    fixture.cluster.cancel(&job).await;
    assert_eq!(fixture.cluster.until_final_state(&job).await, JobState::Canceled);
    assert_eq!(fixture.flink.state(&job).as_deref(), Some("CANCELED"));

    // Cancel a second job while its main() is blocked, on a file that is never created.
    let never = fixture.flink.path().join("never");
    let job = fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &[never.to_str().unwrap()]).await;
    fixture.until_main_starts(2).await;
    fixture.cluster.cancel(&job).await;
    let (state, _, record) = fixture.cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Canceled);
    assert!(!record.is_created());
    // Simulate a submission that was in flight, and reaches Flink after the cancellation.
    fixture.flink.set(&job, "RUNNING");
    fixture.until_state(&job, "CANCELED").await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_wait_and_do_not_fail_while_flink_has_no_leader() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let running = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&running).await;
    fixture.flink.has_no_leader.store(true, Ordering::SeqCst);
    let later = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    for job in [&running, &later] {
        let has_wait_reason = |job: &Job| {
            job.waiting
                .as_ref()
                .is_some_and(|why| why.contains("leader election") && !job.state.is_terminal())
        };
        fixture.cluster.until_job(job, "the wait reason", has_wait_reason).await;
    }
    fixture.flink.has_no_leader.store(false, Ordering::SeqCst);
    fixture.cluster.until_running(&later).await;
    fixture.cluster.until_job(&running, "the wait reason to be cleared", |job| job.waiting.is_none()).await;
    assert_eq!(fixture.flink.main_starts(), 2);
    a.stop().await;
}

/// Flink becomes unavailable after the submission, before the node has confirmed that the job exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_stop_while_flink_is_unavailable() {
    let (fixture, a, program) = Fixture::with_a_node().await;
    let resume_file = fixture.flink.path().join("go-on");
    let job =
        fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &[resume_file.to_str().unwrap()]).await;
    fixture.until_main_starts(1).await;
    fixture.flink.has_no_leader.store(true, Ordering::SeqCst);
    fs::write(resume_file, "").unwrap();
    fixture.until_state(&job, "RUNNING").await;
    a.stop().await;
    assert!(!fixture.cluster.job(&job).await.state.is_terminal());
}

/// A Flink job is placed only on a node that is configured with a Flink cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_and_names_the_missing_setting_until_a_node_has_a_flink_cluster() {
    let fixture = Fixture::new().await;
    // `cluster.node` starts a node without Flink settings, and `fixture.node` starts one with them.
    let a = fixture.cluster.node("a").await;
    let program = deploy(&fixture.cluster, &a, "app").await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    let has_wait_reason =
        |job: &Job| job.waiting.as_ref().is_some_and(|why| why.contains("engine.flink.rest"));
    fixture.cluster.until_job(&job, "the wait reason", has_wait_reason).await;
    let b = fixture.node("b").await;
    fixture.cluster.until_running(&job).await;
    a.stop().await;
    b.stop().await;
}
