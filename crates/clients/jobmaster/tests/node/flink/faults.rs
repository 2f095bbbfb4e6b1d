//! Tests a deployment on a session cluster under the faults that only the fake Flink can cause at the right moment.
//!
//! `orders` is the deployment under test. Applying a new version, such as `v2`, upgrades it.

use std::sync::Arc;
use std::time::Duration;

use records::deployments::{Change, Status};
use records::record::{JobState, ProblemKind};

use super::deployment::{Orders, until_is};
use super::fake::FakeFlink;
use crate::common::Cluster;

async fn start() -> (Orders, Arc<FakeFlink>) {
    let (flink, address) = FakeFlink::start().await;
    let slots = 4;
    flink.memory().task_managers.insert("worker".into(), slots);
    let cluster = Cluster::without_placement().await;
    // The fake Flink never opens the JAR, so its content is a placeholder.
    let orders = Orders::new(cluster, b"not read", |options| options.config.flink_rest = vec![address]).await;
    (orders, flink)
}

/// Waits until Flink has received an asynchronous operation, such as a savepoint.
async fn until_triggered(flink: &FakeFlink) {
    until_is("the operation", async || flink.memory().operations.len(), |count| *count > 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_job_is_replaced_from_its_last_checkpoint_and_cancelled_if_it_reappears() {
    let (orders, flink) = start().await;
    let lost = orders.apply("v1").await;
    flink.lose(&lost);
    let next = orders.until_replaced(&lost).await;
    orders.assert_continues(&lost, &next).await;
    flink.set(&lost, "RUNNING");
    until_is("its cancellation", async || flink.is_running(&lost), |is_running| !is_running).await;
    assert!(flink.is_running(&next));
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_old_job_is_cancelled_before_resubmission() {
    let (orders, flink) = start().await;
    let lost = orders.apply("v1").await;
    flink.lose(&lost);
    orders.until_replaced(&lost).await;
    // Suspend the deployment, so that the test can choose the moment of the next submission.
    orders.request(Change::Suspend).await;
    orders.until_status(Status::Suspended).await;
    // The lost job runs again, but `GET /jobs` does not list it. The node must cancel it before it submits the next job.
    flink.omits_jobs.store(true, std::sync::atomic::Ordering::SeqCst);
    flink.set(&lost, "RUNNING");
    orders.request(Change::Resume).await;
    orders.until_running().await;
    assert!(!flink.is_running(&lost));
    orders.end().await;
}

/// A job's *owner* is the node that monitors it. The first owner stops while Flink reports the savepoint as in progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_owner_waits_for_the_savepoint_in_progress_instead_of_taking_another() {
    let (mut orders, flink) = start().await;
    let job = orders.apply("v1").await;
    flink.memory().withholds_results = true;
    orders.request_savepoint(&job).await;
    until_triggered(&flink).await;
    orders.node.stop().await;
    flink.memory().withholds_results = false;
    orders.node = orders.second_node().await;
    orders.until_savepoint(&job).await;
    assert_eq!(orders.path("savepoints").read_dir().unwrap().count(), 1);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_flink_loses_an_operation_a_savepoint_is_retried_and_a_completed_stop_is_found() {
    let (orders, flink) = start().await;
    let job = orders.apply("v1").await;
    // Waits for an operation, and then makes Flink forget it, so that its trigger id becomes unknown.
    let lose_operation = async || {
        until_triggered(&flink).await;
        let mut memory = flink.memory();
        memory.operations.clear();
        memory.withholds_results = false;
    };
    flink.memory().withholds_results = true;
    orders.request_savepoint(&job).await;
    lose_operation().await;
    orders.until_savepoint(&job).await;

    // The upgrade's stop-with-savepoint takes effect, but its result is lost. The next job must still start from that
    // savepoint.
    flink.memory().operations.clear();
    flink.memory().withholds_results = true;
    let (next, ()) = tokio::join!(orders.apply("v2"), lose_operation());
    let stop = flink.memory().executions[&job].history.last().unwrap().clone();
    // This is Flink's checkpoint type for the savepoint of a stop.
    assert_eq!(stop.kind, "SYNC_SAVEPOINT");
    assert_eq!(stop.path, orders.cluster.job(&next).await.value.spec.savepoint_path);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_without_checkpoints_is_detected_after_flinks_clock_has_stepped_back() {
    let (mut orders, flink) = start().await;
    orders.run.spec.configuration.remove("execution.checkpointing.interval");
    // Without checkpoints, a job counts as healthy once it has run for this long. The default is 10 s.
    orders.policy.healthy_after = "1s".parse().unwrap();
    // The fake Flink reports a time that is an hour in the past.
    orders.inject_fault("step-clock-back");
    let job = orders.apply("v1").await;
    flink.memory().executions.get_mut(&job).unwrap().fail();
    orders.request_savepoint(&job).await;
    // The job has restarted without a checkpoint, so it has lost its state. The node must *reject* the job: cancel it,
    // and record none of its later savepoints.
    let rejected = orders.until_job(&job, "its rejection", |job| job.tracking.rejection.is_some()).await;
    assert_eq!(rejected.snapshots.savepoints, [], "a savepoint of the empty state must not count");
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_stop_fails_keeps_running() {
    let (mut orders, flink) = start().await;
    let job = orders.apply("v1").await;
    // Flink has no file system for this scheme, so the upgrade's stop-with-savepoint fails.
    orders.policy.savepoint_dir = Some("nowhere://x".into());
    assert_eq!(orders.apply("v2").await, job);
    let failure = orders.record().await.failure.unwrap();
    assert!(failure.contains("keeps running") && failure.contains("nowhere://x"), "{failure}");
    assert!(flink.is_running(&job));
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_has_not_restored_its_savepoint_is_cancelled() {
    let (orders, flink) = start().await;
    let first = orders.apply("v1").await;
    // The next job starts with empty state, as if its program had overridden the savepoint path.
    flink.memory().ignores_savepoints = true;
    orders.request(orders.change_to("v2")).await;
    let record = orders.until("the next job", |record| record.job().is_some_and(|job| *job != first)).await;
    let (state, _, without_state) = orders.cluster.until_ended(record.job().unwrap()).await;
    assert_eq!((state, without_state.snapshots.checkpoint), (JobState::Canceled, None));
    assert!(without_state.tracking.rejection.is_some());
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescale_waits_while_flink_omits_a_field_and_then_uses_the_free_slots() {
    let rescale_without = async |field| {
        let (orders, flink) = start().await;
        let job = orders.apply("v1").await;
        flink.memory().omitted_field = Some(field);
        // The job has a parallelism of 2, and the cluster has 4 slots, so it can get only a part of these 8.
        orders.request_rescale(&job, 8).await;
        // The node advances a rescale once a second, and would decide in the second step.
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert_eq!(flink.memory().executions[&job].upper_bound, 2, "{field}");
        flink.memory().omitted_field = None;
        let decision = orders.until_rescaled(&job).await.scaling.status.decisions.pop().unwrap();
        assert!(
            decision.is_partial && decision.reason.contains("no more free slots"),
            "{field}: {decision:?}"
        );
        assert_eq!(flink.memory().executions[&job].upper_bound, 4, "{field}");
        orders.end().await;
    };
    // A rescale needs both fields: the free slots of the cluster, and the maximum parallelism of each vertex.
    tokio::join!(Box::pin(rescale_without("slots-available")), Box::pin(rescale_without("maxParallelism")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_failure_counts_once_towards_a_restart_loop() {
    let (orders, flink) = start().await;
    let job = orders.apply("v1").await;
    orders.until_sample("the first sample", |sample| sample.totals.restarts == Some(0)).await;
    // The third failure makes a restart loop. If a failure counted twice, the loop would be reported earlier.
    for count in 1..=3 {
        assert_eq!(orders.record().await.problems(), [], "before failure {count}");
        flink.memory().executions.get_mut(&job).unwrap().fail();
        let seen = orders.until_sample("the restart", |sample| sample.totals.restarts == Some(count)).await;
        orders.until_sample("the next sample", |sample| sample.totals.at > seen.totals.at).await;
    }
    orders
        .until("the problem", |record| {
            record.problems().iter().any(|problem| problem.kind == ProblemKind::Restarts)
        })
        .await;
    orders.end().await;
}
