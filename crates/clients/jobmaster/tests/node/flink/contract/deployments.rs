//! Tests what a node does for a deployment: checkpoints, savepoints, stops, metrics samples and rescales.
//!
//! `orders` is the deployment under test. Applying a new version, such as `v2`, upgrades it.

use std::fs;

use flink_api::cluster::Cluster;
use flink_api::responses::JobStatus;
use records::JobId;
use records::deployments::{Change, DeploymentHealth, Status};
use records::record::{Deployment, JobState, ProblemKind, StartFrom, UpgradeMode};

use super::Target;
use crate::common;
use crate::flink::deployment::Orders;
use crate::flink::fake::local;

async fn start() -> (Orders, Cluster) {
    let Target { address, client, jar, .. } = Target::start().await;
    let cluster = common::Cluster::without_placement().await;
    let orders = Orders::new(cluster, &jar, |options| options.config.flink_rest = vec![address]).await;
    (orders, client)
}

async fn restored_from(flink: &Cluster, job: &JobId) -> String {
    flink.statistics(job.as_str()).await.unwrap().restored.unwrap().path.unwrap()
}

fn cause_of(record: &Deployment, kind: ProblemKind) -> Option<&str> {
    record.problems().iter().find(|problem| problem.kind == kind).map(|problem| problem.cause.as_str())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_continues_from_the_savepoint_of_a_stop_that_does_not_drain() {
    let (orders, flink) = start().await;
    let first = orders.apply("v1").await;
    let second = orders.apply("v2").await;
    let savepoint = orders.record().await.savepoints.pop().unwrap().path;
    assert_eq!(restored_from(&flink, &second).await, savepoint);
    assert_eq!(flink.job_status(first.as_str()).await, Ok(Some(JobStatus::Finished)));
    let metadata = fs::read(local(&savepoint).join("_metadata")).unwrap();
    // Flink writes the savepoint's type into the metadata. A stop that drains would write "Terminate Savepoint".
    assert!(String::from_utf8_lossy(&metadata).contains("Suspend Savepoint"));
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_successor_of_a_cancelled_job_starts_from_its_latest_checkpoint() {
    let (mut orders, flink) = start().await;
    // In this mode, an upgrade cancels the job instead of stopping it with a savepoint.
    orders.policy.upgrade_mode = UpgradeMode::LastState;
    let first = orders.apply("v1").await;
    let second = orders.apply("v2").await;
    orders.assert_continues(&first, &second).await;
    // The same must hold if the job is cancelled directly in Flink.
    flink.cancel(second.as_str()).await.unwrap();
    orders.assert_continues(&second, &orders.until_replaced(&second).await).await;
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_follows_each_savepoint_so_that_a_restart_cannot_restore_older_state() {
    let (mut orders, _) = start().await;
    // No periodic checkpoint happens, so the only checkpoint is the one that follows the savepoint.
    orders.run.spec.configuration.insert("execution.checkpointing.interval".into(), "365d".into());
    // `apply` would block, because the deployment counts as running only after its first checkpoint or savepoint.
    orders.request(orders.change_to("v1")).await;
    let job = orders.until("a job", |record| record.job().is_some()).await.job().unwrap().clone();
    orders.until_sample("running tasks", |sample| sample.totals.slots == Some(2)).await;
    // A savepoint can be requested only after the node has recorded the job's checkpoint settings.
    orders.until_job(&job, "its settings", |job| job.snapshots.interval_ms.is_some()).await;
    orders.request_savepoint(&job).await;
    let path = orders.until_savepoint(&job).await;
    let savepoint = orders.cluster.job(&job).await.snapshots.savepoints.last().unwrap().clone();
    assert_eq!(savepoint.path, Some(path));
    orders
        .until_job(&job, "a later checkpoint", |job| {
            job.snapshots.checkpoint.as_ref().is_some_and(|last| last.id > savepoint.id)
        })
        .await;
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_savepoints_are_deleted_unless_they_are_needed_or_manual() {
    let (mut orders, flink) = start().await;
    // The upgrade to v2 takes the savepoint `needed`, from which the running job has started. A user requests `manual`.
    orders.apply("v1").await;
    let job = orders.apply("v2").await;
    orders.request_savepoint(&job).await;
    let (needed, manual) = (restored_from(&flink, &job).await, orders.until_savepoint(&job).await);
    // Applying the same version again changes only the policy.
    orders.policy.savepoint_interval = "1s".parse().ok();
    orders.apply("v2").await;
    let listed =
        orders.until("two periodic savepoints", |record| record.savepoints.len() >= 4).await.savepoints;
    // The first two savepoints are `needed` and `manual`. Of the periodic ones, the test deletes `gone` from the disk
    // itself. Both `gone` and `surplus` must then leave the deployment's list.
    let (gone, surplus) = (&listed[2].path, &listed[3].path);
    fs::remove_dir_all(local(gone)).unwrap();
    orders.policy.savepoint_keep = Some(1);
    orders.apply("v2").await;
    orders
        .until("their deletion", |record| {
            record.savepoints.iter().all(|savepoint| ![gone, surplus].contains(&&savepoint.path))
        })
        .await;
    assert!(local(&needed).is_dir());
    assert!(local(&manual).is_dir());
    assert!(!local(surplus).is_dir());
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_savepoint_that_fails_is_reported_with_its_cause() {
    let (mut orders, _) = start().await;
    // Flink has no file system for this scheme, so every periodic savepoint fails.
    orders.policy.savepoint_dir = Some("nowhere://x".into());
    orders.policy.savepoint_interval = "2s".parse().ok();
    let job = orders.apply("v1").await;
    let has_cause = |record: &Deployment| {
        cause_of(record, ProblemKind::FailingSavepoints)
            .is_some_and(|cause| cause.contains("UnsupportedFileSystem"))
    };
    assert_eq!(orders.until("the problem", has_cause).await.job(), Some(&job));
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_whose_savepoint_is_gone_is_blocked_until_a_user_names_one() {
    let (orders, flink) = start().await;
    orders.apply("v1").await;
    orders.request(Change::Suspend).await;
    let savepoint = orders.until_status(Status::Suspended).await.savepoints.pop().unwrap().path;
    fs::rename(local(&savepoint), orders.path("moved")).unwrap();
    orders.request(Change::Resume).await;
    let advice = orders.until_status(Status::Blocked).await.waits_for("orders").unwrap();
    assert!(advice.starts_with(&format!("Flink cannot find {savepoint}")), "{advice}");
    let moved = format!("file:{}", orders.path("moved").display());
    orders.request_with_start(Change::Resume, Some(StartFrom::Savepoint(moved.clone()))).await;
    assert_eq!(restored_from(&flink, &orders.until_running().await).await, moved);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn samples_have_the_rates_the_lag_and_the_watermark() {
    let (orders, _) = start().await;
    orders.apply("v1").await;
    // The job in `Contract.java` reads 100 records a second and writes half of them. Its source has a lag of 7 records,
    // and its watermark is a minute behind. A measurement may deviate by 30%.
    let is_near =
        |rate: Option<f64>, expected: f64| rate.is_some_and(|rate| (rate / expected - 1.0).abs() < 0.3);
    let sample = orders.until_sample("the job's rates", |sample| {
        let totals = &sample.totals;
        is_near(totals.records_in_per_second, 100.0)
            && is_near(totals.records_out_per_second, 50.0)
            && is_near(totals.watermark_delay_ms.map(|ms| ms as f64), 60_000.0)
            && totals.busy.is_some_and(|share| share < 0.5)
            && totals.checkpoint_size_bytes > Some(0)
    });
    let sample = sample.await;
    assert_eq!(sample.totals.lag_records, Some(7));
    assert_eq!(sample.totals.slots, Some(2));
    let operators: Vec<_> =
        sample.operators.iter().map(|operator| (operator.name.as_str(), operator.parallelism)).collect();
    assert_eq!(operators, [("Source: orders", 1), ("enrich -> prices: Writer", 2)]);
    assert_eq!(sample.operators[1].inputs, [sample.operators[0].id.clone()]);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_hangs_stalls_the_checkpoints_until_it_continues() {
    let (mut orders, _) = start().await;
    orders.policy.stall_timeout = "3s".parse().ok();
    orders.apply("v1").await;
    orders.inject_fault("hang");
    let cause_names_task = |record: &Deployment| {
        cause_of(record, ProblemKind::StalledCheckpoints)
            .is_some_and(|cause| cause.contains("is waiting for enrich"))
    };
    let record = orders.until("the stall", cause_names_task).await;
    // The last event reports the stall, so this is the time that its detection took. Without the policy's 3 s, it would
    // take at least 30 s.
    let lasted_ms = record.events.last().unwrap().at - record.problems()[0].since;
    assert!(lasted_ms < 30_000, "the policy's stall timeout was ignored: {lasted_ms} ms");
    orders.clear_fault();
    orders.until("its end", |record| record.health() == DeploymentHealth::Healthy).await;
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_task_failures_are_reported_as_a_restart_loop_with_their_root_cause() {
    let (orders, _) = start().await;
    let job = orders.apply("v1").await;
    orders.inject_fault("fail");
    let cause = "java.io.IOException: the price list is unreachable";
    orders.until("the problem", |record| cause_of(record, ProblemKind::Restarts) == Some(cause)).await;
    orders
        .until_job(&job, "the wait reason", |job| {
            job.state == JobState::Restarting
                && job.waiting.as_ref().is_some_and(|reason| reason.ends_with(cause))
        })
        .await;
    orders.clear_fault();
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescale_changes_only_the_operators_that_the_program_has_not_fixed() {
    let (orders, flink) = start().await;
    let job = orders.apply("v1").await;
    for parallelism in [3, 1] {
        orders.request_rescale(&job, parallelism).await;
        orders.until_rescaled(&job).await;
        // The program fixes the parallelism of its first vertex, the source, at 1.
        let vertices = flink.job_details(job.as_str()).await.unwrap().vertices;
        assert_eq!(
            Vec::from_iter(vertices.iter().map(|vertex| vertex.parallelism)),
            [Some(1), Some(parallelism)]
        );
    }
    assert_eq!(orders.record().await.problems(), []);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_replaces_a_hung_job_whose_stall_is_not_yet_reported() {
    let (mut orders, _) = start().await;
    // An upgrade tries three times to stop the job with a savepoint. Each try fails after 8 s, the checkpoint timeout.
    // After a failed try, the upgrade cancels the job if the job is reported as stalled. The stall timeout is longer than
    // one try and shorter than two, so the stall is reported before the upgrade gives up. Tolerating 1000 failed
    // checkpoints keeps Flink from restarting the job.
    orders.policy.stall_timeout = "12s".parse().ok();
    for (key, value) in [("timeout", "8s"), ("tolerable-failed-checkpoints", "1000")] {
        orders.run.spec.configuration.insert(format!("execution.checkpointing.{key}"), value.into());
    }
    let hung = orders.apply("v1").await;
    orders.inject_fault("hang");
    orders.until_sample("the hang", |sample| sample.totals.checkpoint_age_ms > Some(2000)).await;
    orders.request(orders.change_to("v2")).await;
    // Wait until the upgrade has either replaced the job, or has given up and returned to generation 1.
    let record = orders
        .until("the end of the stops", |record| record.job() != Some(&hung) || record.desired == 1)
        .await;
    assert_eq!(record.failure, None);
    orders.clear_fault();
    orders.assert_continues(&hung, &orders.until_running().await).await;
    orders.end().await;
}
