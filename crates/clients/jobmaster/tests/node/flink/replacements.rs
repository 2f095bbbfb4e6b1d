//! Tests standby JobManagers, and *replacements*: the processes that start on another node before a drain stops the old
//! processes of an application.
//!
//! A standby, like each TaskManager, has its own job record. `orders` is the deployment under test.

use std::sync::Arc;
use std::time::Duration;

use job_guard::spec::AttemptDir;
use records::JobId;
use records::record::{Job, JobState};

use super::applications::{start, until_processes};
use super::deployment::{Orders, until_is};
use super::fake::processes::Processes;
use crate::common::TestNode;

const WITH_STANDBY: [&str; 4] = ["jobmanager", "standby", "taskmanager-1", "taskmanager-2"];

/// Runs a job on node `a`, and its standby JobManager on `b`. Also returns node `b`, and the ids of the job and the
/// standby.
async fn with_standby() -> (Orders, Arc<Processes>, TestNode, [JobId; 2]) {
    let (mut orders, processes) = start().await;
    orders.run.spec.configuration.insert("jobmanager.standby".into(), "true".into());
    let job = orders.apply("v1").await;
    let record =
        orders.until_job(&job, "the standby's job", |record| record.standby_job(&job).is_some()).await;
    let (standby, node_b) = (record.standby_job(&job).unwrap(), orders.second_node().await);
    until_running_in_attempt(&orders, &standby, 1).await;
    (orders, processes, node_b, [job, standby])
}

/// Waits until the job is RUNNING in `attempt` or a later one.
async fn until_running_in_attempt(orders: &Orders, job: &JobId, attempt: u32) -> Job {
    orders.until_job(job, "an attempt", |job| job.attempt >= attempt && job.state == JobState::Running).await
}

fn node_of(job: &Job) -> &str {
    &job.attempts.last().unwrap().owner.node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_becomes_the_next_attempt_and_is_replaced_on_another_node() {
    let (orders, processes, node_b, [job, standby]) = with_standby().await;
    // Each kill promotes the standby, so the two nodes swap their roles.
    for (attempt, leader_node, standby_node) in [(2, "b", "a"), (3, "a", "b")] {
        assert_eq!(processes.of(&job), WITH_STANDBY);
        processes.kill(&job, "jobmanager");
        let record = until_running_in_attempt(&orders, &job, attempt).await;
        assert_eq!(node_of(&record), leader_node);
        assert_eq!(*processes.promotions.lock(), attempt - 1);
        // The spec on disk needs the new epoch, because a restarted node kills an attempt with another epoch.
        let spec =
            AttemptDir::at(orders.path(&format!("{leader_node}/jobs/{job}/{attempt}"))).read_spec().unwrap();
        assert_eq!(spec.epoch, record.attempts.last().unwrap().epoch);
        assert_eq!(node_of(&until_running_in_attempt(&orders, &standby, attempt).await), standby_node);
    }
    // An upgrade ends all processes of the old job, including its standby.
    orders.apply("v2").await;
    assert_eq!(processes.of(&job), Vec::<String>::new());
    orders.end().await;
    node_b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_dies_is_replaced_and_the_job_is_not_disturbed() {
    let (orders, processes, node_b, [job, standby]) = with_standby().await;
    processes.kill(&job, "standby");
    let record = until_running_in_attempt(&orders, &standby, 2).await;
    assert_eq!(record.last_failure.unwrap().code, Some(137), "expected the exit code of SIGKILL");
    assert_eq!(node_b.get_status(&format!("/jobs/{standby}/attempts/1/stdout")).await, 200);
    assert_eq!(orders.cluster.job(&job).await.attempt, 1);
    assert_eq!(*processes.promotions.lock(), 0);
    orders.end().await;
    node_b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_does_not_recover_a_job_whose_stop_was_interrupted() {
    let (orders, processes, node_b, [job, _]) = with_standby().await;
    // The JobManager stops responding, so the stop stays unsettled: the node cannot know whether it took effect.
    processes.flink(&job).await.memory().is_hung = true;
    orders.request(records::deployments::Change::Suspend).await;
    orders.until_job(&job, "the stop", Job::has_unsettled_stop).await;
    processes.kill(&job, "jobmanager");
    orders.cluster.until_ended(&job).await;
    // The second attempt was a new JobManager, not the promoted standby.
    assert_eq!(orders.cluster.job(&job).await.attempt, 2);
    assert_eq!(*processes.promotions.lock(), 0);
    orders.end().await;
    node_b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_moves_an_application_only_when_all_replacements_have_started() {
    let (mut orders, processes) = start().await;
    orders.run.spec.parallelism = 1;
    let job = orders.apply("v1").await;
    // While `slow_start` is held, the replacement TaskManager cannot register.
    let (node_b, slow_start) = (orders.second_node().await, processes.later_task_managers.lock().await);
    orders.cluster.drain("a").await;
    // The standby replaces the JobManager, and `taskmanager-3` replaces `taskmanager-1`. Number 2 is the standby.
    let old_and_new = ["jobmanager", "standby", "taskmanager-1", "taskmanager-3"];
    until_processes(&processes, &job, &old_and_new).await;
    // A drain waits only 5 s (`PLACEMENT_TIMEOUT`) for a replacement to get a node. This replacement has a node, so the
    // old processes must keep waiting after that time.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(processes.of(&job), old_and_new);
    drop(slow_start);
    assert_eq!(node_of(&until_running_in_attempt(&orders, &job, 2).await), "b");
    assert_eq!(*processes.promotions.lock(), 1);
    until_processes(&processes, &job, &["jobmanager", "taskmanager-3"]).await;
    until_is("the standby's end", async || orders.cluster.job(&job).await.standby_job(&job), Option::is_none)
        .await;
    let events = orders.record().await.events;
    assert_eq!(
        events.iter().filter(|event| event.text.starts_with("replacing taskmanager-1 of node a")).count(),
        1
    );
    orders.end().await;
    node_b.stop().await;
}
