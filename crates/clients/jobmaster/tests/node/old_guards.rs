//! Tests what an upgraded node does with the job guards that its previous process has started.
//!
//! The guards are of this version. A wrapper removes the variables that a guard of an earlier release did not have.

use std::ffi::OsString;

use job_guard::spec::Cause;
use jobmaster::NodeOptions;
use records::record::{JobSpec, JobState, OnLostStore, RestartStrategy};
use records::version::OLDEST_SUPPORTED;

use crate::common::{Cluster, TestNode, deploy_to, fake_main, spec, until_guard_is_gone};

const MISSING_IN_0_7_0: &[&str] = &["JOB_GUARD_RELEASE"];
pub(crate) const MISSING_IN_0_6_0: &[&str] = &["JOB_GUARD_RELEASE", "_RJEM_MALLOC_CONF"];

/// Makes a node start its guards without these variables.
pub(crate) fn start_guards_without(options: &mut NodeOptions, variables: &[&str]) {
    let mut wrapper = vec![OsString::from("/usr/bin/env")];
    wrapper.extend(variables.iter().map(|name| OsString::from(format!("--unset={name}"))));
    options.guard.splice(..0, wrapper);
}

async fn old_node(cluster: &Cluster, missing: &[&str]) -> TestNode {
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    start_guards_without(&mut options, missing);
    cluster.node_with(options).await
}

async fn stop_for_upgrade(node: &TestNode) {
    node.shutdown.begin_restart();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_of_the_previous_release_keeps_running() {
    let cluster = Cluster::new().await;
    let old = old_node(&cluster, MISSING_IN_0_7_0).await;
    let program = deploy_to(&cluster, &old, "app", "nodes=all").await;
    let go = cluster.dir.path().join("go");
    let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[go.to_str().unwrap()])).await;
    cluster.until_running(&job).await;

    stop_for_upgrade(&old).await;
    let upgraded = cluster.node("a").await;
    std::fs::write(&go, "").unwrap();

    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 1));
    upgraded.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_attempt_is_dead_before_its_successor_starts() {
    let cluster = Cluster::new().await;
    let old = old_node(&cluster, MISSING_IN_0_6_0).await;
    let program = deploy_to(&cluster, &old, "app", "nodes=all").await;
    let mut jobs = Vec::new();
    for on_lost_store in [OnLostStore::Kill, OnLostStore::Keep] {
        let job =
            cluster.admit(JobSpec { on_lost_store, ..spec(&program, fake_main::IGNORES_SIGTERM, &[]) }).await;
        cluster.until_running(&job).await;
        jobs.push(job);
    }
    // This node could start the successors at once.
    let other = cluster.node("b").await;

    stop_for_upgrade(&old).await;
    let upgraded = cluster.node("a").await;

    for job in &jobs {
        let record = cluster.until_job(job, "the next attempt", |job| job.attempt == 2).await;
        let exit = old.first_attempt(job).read_exit().unwrap().expect("the old attempt has ended");
        assert_eq!(exit.cause, Cause::Cancelled);
        assert!(exit.ended_at_ms <= record.attempts[1].started_at_ms);
        assert_eq!(record.failures, 0);
    }
    upgraded.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_job_keeps_its_result_or_fails_with_the_cause_if_it_may_not_restart() {
    let cluster = Cluster::new().await;
    let old = old_node(&cluster, MISSING_IN_0_6_0).await;
    let program = deploy_to(&cluster, &old, "app", "nodes=all").await;
    let go = cluster.dir.path().join("go");
    let exits =
        cluster.admit(spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[go.to_str().unwrap()])).await;
    let runs_once =
        JobSpec { restart: RestartStrategy::None, ..spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[]) };
    let runs_once = cluster.admit(runs_once).await;
    cluster.until_running(&exits).await;
    cluster.until_running(&runs_once).await;

    stop_for_upgrade(&old).await;
    std::fs::write(&go, "").unwrap();
    until_guard_is_gone(&old.first_attempt(&exits)).await;
    let upgraded = cluster.node("a").await;

    let (state, _, record) = cluster.until_ended(&exits).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 1));
    let (state, exit, record) = cluster.until_ended(&runs_once).await;
    assert_eq!((state, record.attempt), (JobState::Failed, 1));
    assert!(
        exit.text.contains(&format!("a release before {OLDEST_SUPPORTED} had started it")),
        "{}",
        exit.text
    );
    upgraded.stop().await;
}
