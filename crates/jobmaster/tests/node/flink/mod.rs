//! Tests jobs of engine `flink` against a fake Flink. The tests in `contract` also run against a real one.

mod after_submission;
mod applications;
mod contract;
mod deployment;
mod election;
pub mod fake;
mod faults;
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

/// A store, a Flink, and nodes that know it.
struct Scene {
    cluster: Cluster,
    flink: Arc<FakeFlink>,
    address: String,
}

impl Scene {
    async fn new() -> Self {
        let (flink, address) = FakeFlink::start().await;
        Self { cluster: Cluster::new().await, flink, address }
    }

    /// A node that knows it, and a package there.
    async fn with_a_node() -> (Self, TestNode, PackageRef) {
        let scene = Self::new().await;
        let a = scene.node("a").await;
        let program = deploy(&scene.cluster, &a, "app", "").await;
        (scene, a, program)
    }

    /// The same, where no Flink is installed.
    async fn with_a_bare_node() -> (Self, TestNode, PackageRef) {
        let scene = Self::new().await;
        let mut options = scene.options("a");
        options.host.flink_home = PathBuf::new();
        let a = scene.cluster.node_with(options).await;
        let program = deploy(&scene.cluster, &a, "app", "").await;
        (scene, a, program)
    }

    fn options(&self, name: &str) -> NodeOptions {
        let mut options = self.cluster.options(name);
        options.host.flink_rest = vec![self.address.clone()];
        options.host.flink_home = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake-flink").into();
        options
    }

    async fn node(&self, name: &str) -> TestNode {
        self.cluster.node_with(self.options(name)).await
    }

    fn spec(&self, program: &PackageRef, class: &str, more: &[&str]) -> JobSpec {
        let directory = self.flink.path().to_str().unwrap().to_owned();
        // More than any node here has: those of the cluster count.
        JobSpec {
            engine: Engine::Flink,
            parallelism: 100,
            ..spec(program, class, &[&[directory.as_str()], more].concat())
        }
    }

    async fn admit(&self, program: &PackageRef, class: &str, more: &[&str]) -> JobId {
        self.cluster.admit(self.spec(program, class, more)).await
    }

    async fn until_mains(&self, count: usize) {
        eventually_async(common::BOUND, "main()", || async {
            let now = self.flink.mains();
            if now == count { Ok(()) } else { Err(format!("{now} were started")) }
        })
        .await;
    }

    async fn until_state(&self, job: &JobId, state: &str) {
        eventually_async(common::BOUND, state, || async {
            let now = self.flink.state(job);
            if now.as_deref() == Some(state) { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_on_the_cluster_and_ends_as_that_says() {
    let (scene, a, program) = Scene::with_a_node().await;
    for (said, state, class) in [
        ("FINISHED", JobState::Finished, None),
        ("FAILED", JobState::Failed, Some("a.B")),
        ("CANCELED", JobState::Canceled, Some("CANCELED")),
    ] {
        let job = scene.admit(&program, "run", &[]).await;
        scene.cluster.until_running(&job).await;
        scene.flink.set(&job, said);
        let (ended, exit, record) = scene.cluster.until_over(&job).await;
        assert_eq!((ended, exit.class.as_deref()), (state, class), "{exit:?}");
        assert!(record.is_created());
        if said == "FAILED" {
            assert_eq!(exit.text, "a.B: a task failed\nCaused by: c.D: boom");
        }
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_submission_that_fails_says_why() {
    let (scene, a, program) = Scene::with_a_node().await;
    for (class, cause) in [
        ("throw", "a.B: The main method caused an error\nCaused by: java.lang.IllegalStateException: boom"),
        (
            "database-down",
            "a.B: The main method caused an error\nCaused by: java.net.ConnectException: orders",
        ),
        ("nojob", "No jobs included in application."),
        ("no-savepoint", "x.JobInitializationException: a task failed\nCaused by: c.D: boom"),
    ] {
        let (state, exit, record) = scene.cluster.until_over(&scene.admit(&program, class, &[]).await).await;
        assert_eq!((state, exit.text.as_str(), record.is_created()), (JobState::Failed, cause, false));
        assert_eq!(record.main_starts(), 1, "{class}");
    }
    a.stop().await;
}

/// As by the kernel when memory is short.
/// Everybody on the host can read a command line.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runs_secrets_are_on_no_command_line() {
    let (scene, a, program) = Scene::with_a_node().await;
    let mut spec = scene.spec(&program, "settings", &[]);
    spec.parallelism = 1;
    for (key, value) in [("s3.secret-key", "hunter2"), ("state.backend.type", "rocksdb")] {
        spec.configuration.insert(key.into(), value.into());
    }
    let job = scene.cluster.admit(spec).await;
    let (_, exit, _) = scene.cluster.until_over(&job).await;
    let (line, file) = exit.text.split_once("Caused by: ").unwrap();
    assert!(line.contains("-Dstate.backend.type=rocksdb") && !line.contains("hunter2"), "{line}");
    assert!(!line.contains(" -p "), "the run has no parallelism, so Flink's default applies: {line}");
    assert_eq!(file, r#""s3.secret-key": "hunter2""#);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jvm_options_and_variables_wait_for_a_node_with_flinks_client_and_reach_it() {
    let (scene, bare, program) = Scene::with_a_bare_node().await;
    let pairs =
        [("env.java.opts.client", "-Xss2m -Da='b c'"), ("containerized.master.env.GREETING", "hello")];
    let job = scene
        .cluster
        .admit(crate::launch::configured(scene.spec(&program, "environment", &[]), &pairs))
        .await;
    let names_the_key = |why: &String| why.contains("engine.flink.home");
    scene.cluster.until_job(&job, "the reason", |job| job.waiting.as_ref().is_some_and(names_the_key)).await;
    let installed = scene.node("b").await;
    let (_, exit, _) = scene.cluster.until_over(&job).await;
    let (line, environment) = exit.text.split_once("Caused by: ").unwrap();
    assert!(!line.contains("GREETING"), "{line}");
    assert_eq!(environment, r#"hello -Xss2m @../jvm-options "-Da=b c""#);
    installed.stop().await;
    bare.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_submission_that_is_killed_is_tried_again_but_not_for_ever() {
    let (scene, a, program) = Scene::with_a_node().await;
    let job = scene.admit(&program, "killed-once", &[]).await;
    scene.cluster.until_running(&job).await;
    assert_eq!(scene.flink.mains(), 2);
    let job = scene.admit(&program, "killed", &[]).await;
    let (state, exit, _) = scene.cluster.until_over(&job).await;
    assert_eq!((state, exit.signal), (JobState::Failed, Some(9)));
    assert_eq!(scene.flink.mains(), 2 + 5);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_installation_main_runs_in_the_job_manager() {
    let (scene, a, program) = Scene::with_a_bare_node().await;
    let job = scene.admit(&program, "run", &[]).await;
    scene.cluster.until_running(&job).await;
    scene.flink.set(&job, "FINISHED");
    assert_eq!(scene.cluster.until_over(&job).await.0, JobState::Finished);
    let (state, exit, _) = scene.cluster.until_over(&scene.admit(&program, "throw", &[]).await).await;
    let cause = "a.B: Could not execute application.\nCaused by: java.lang.IllegalStateException: boom";
    assert_eq!((state, exit.text.as_str()), (JobState::Failed, cause));
    assert_eq!((scene.flink.mains(), scene.flink.jars()), (2, 0), "its JARs are removed");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_ends_its_job_manager_is_not_run_for_ever() {
    let (scene, a, program) = Scene::with_a_bare_node().await;
    let (state, exit, _) = scene.cluster.until_over(&scene.admit(&program, "exit", &[]).await).await;
    assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("NO_ANSWER")));
    assert_eq!(scene.flink.mains(), 5);
    a.stop().await;
}

/// Nobody can end that main(), but what it makes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_job_manager_makes_of_a_cancelled_run_is_cancelled_when_it_appears() {
    let (scene, a, program) = Scene::with_a_bare_node().await;
    let go_on = scene.flink.path().join("go-on");
    let job = scene.admit(&program, "slow", &[go_on.to_str().unwrap()]).await;
    scene.until_mains(1).await;
    scene.cluster.cancel(&job).await;
    assert_eq!(scene.cluster.until_over(&job).await.0, JobState::Canceled);
    fs::write(go_on, "").unwrap();
    scene.until_state(&job, "CANCELED").await;
    eventually_async(common::BOUND, "its JAR is removed", || async {
        if scene.flink.jars() == 0 { Ok(()) } else { Err(String::new()) }
    })
    .await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_goes_on_with_a_job_and_main_does_not_run_again() {
    let (scene, a, program) = Scene::with_a_node().await;
    let job = scene.admit(&program, "run", &[]).await;
    scene.cluster.until_running(&job).await;
    let b = scene.node("b").await;
    a.stop().await;
    let is_on_b =
        |job: &Job| job.state == JobState::Running && job.attempts.last().unwrap().owner.node == "b";
    scene.cluster.until_job(&job, "b has it", is_on_b).await;
    scene.flink.set(&job, "FINISHED");
    assert_eq!(scene.cluster.until_over(&job).await.0, JobState::Finished);
    assert_eq!(scene.flink.mains(), 1);
    b.stop().await;
}

/// main() is cut off by the end of its node's lease. Whether it runs again depends on whether the cluster would know a
/// job that has ended since. The file lets main() go on.
async fn cut_off_in_main(is_started_anew: bool) -> (Scene, TestNode, JobId, PathBuf) {
    let (scene, a, program) = Scene::with_a_node().await;
    let go_on = scene.flink.path().join("go-on");
    let job = scene.admit(&program, "slow", &[go_on.to_str().unwrap()]).await;
    scene.until_mains(1).await;
    if is_started_anew {
        scene.flink.starts.fetch_add(1, Ordering::SeqCst);
    }
    let lease = a.node.session().borrow().as_ref().unwrap().lease;
    scene.cluster.kv.revoke(lease);
    (scene, a, job, go_on)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_cut_off_in_main_is_submitted_again_to_a_cluster_that_would_know_it() {
    let (scene, a, job, go_on) = cut_off_in_main(false).await;
    scene.until_mains(2).await;
    fs::write(go_on, "").unwrap();
    scene.cluster.until_running(&job).await;
    scene.flink.set(&job, "FINISHED");
    assert_eq!(scene.cluster.until_over(&job).await.0, JobState::Finished);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_can_tell_is_not_tried_again() {
    let (scene, a, job, _) = cut_off_in_main(true).await;
    let (state, exit, record) = scene.cluster.until_over(&job).await;
    assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("OUTCOME_UNKNOWN")));
    assert_eq!((record.is_created(), scene.flink.mains()), (false, 1));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_ends_on_the_cluster_too_even_if_it_comes_there_late() {
    let (scene, a, program) = Scene::with_a_node().await;
    let job = scene.admit(&program, "run", &[]).await;
    scene.cluster.until_running(&job).await;
    scene.cluster.cancel(&job).await;
    assert_eq!(scene.cluster.until_over(&job).await.0, JobState::Canceled);
    assert_eq!(scene.flink.state(&job).as_deref(), Some("CANCELED"));

    let never = scene.flink.path().join("never");
    let job = scene.admit(&program, "slow", &[never.to_str().unwrap()]).await;
    scene.until_mains(2).await;
    scene.cluster.cancel(&job).await;
    let (state, _, record) = scene.cluster.until_over(&job).await;
    assert_eq!((state, record.is_created()), (JobState::Canceled, false));
    scene.flink.set(&job, "RUNNING");
    scene.until_state(&job, "CANCELED").await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_away_fails_nothing_and_is_waited_for() {
    let (scene, a, program) = Scene::with_a_node().await;
    let running = scene.admit(&program, "run", &[]).await;
    scene.cluster.until_running(&running).await;
    scene.flink.is_away.store(true, Ordering::SeqCst);
    let later = scene.admit(&program, "run", &[]).await;
    for job in [&running, &later] {
        let waits = |job: &Job| {
            job.waiting
                .as_ref()
                .is_some_and(|why| why.contains("leader election") && !job.state.is_terminal())
        };
        scene.cluster.until_job(job, "it says what it waits for", waits).await;
    }
    scene.flink.is_away.store(false, Ordering::SeqCst);
    scene.cluster.until_running(&later).await;
    scene.cluster.until_job(&running, "it goes on", |job| job.waiting.is_none()).await;
    assert_eq!(scene.flink.mains(), 2);
    a.stop().await;
}

/// The cluster goes away between the submission and the look whether it took place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_though_its_cluster_does_not_answer() {
    let (scene, a, program) = Scene::with_a_node().await;
    let go_on = scene.flink.path().join("go-on");
    let job = scene.admit(&program, "slow", &[go_on.to_str().unwrap()]).await;
    scene.until_mains(1).await;
    scene.flink.is_away.store(true, Ordering::SeqCst);
    fs::write(go_on, "").unwrap();
    scene.until_state(&job, "RUNNING").await;
    a.stop().await;
    assert!(!scene.cluster.job(&job).await.state.is_terminal());
}

/// Only nodes that know a cluster get its jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_cluster_a_job_says_what_is_missing() {
    let scene = Scene::new().await;
    let a = scene.cluster.node("a").await;
    let program = deploy(&scene.cluster, &a, "app", "").await;
    let job = scene.admit(&program, "run", &[]).await;
    let waits = |job: &Job| job.waiting.as_ref().is_some_and(|why| why.contains("engine.flink.rest"));
    scene.cluster.until_job(&job, "it says what is missing", waits).await;
    let b = scene.node("b").await;
    scene.cluster.until_running(&job).await;
    a.stop().await;
    b.stop().await;
}
