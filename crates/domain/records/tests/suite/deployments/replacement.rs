//! Tests that an unhealthy job can always be replaced, and that a healthy job is stopped only for one that can start.

use records::deployments::{Change, Status};
use records::quotas;
use records::record::{Caps, GenerationVerdict, UpgradeMode};

use super::model::{Config, Model};
use super::versions::{CANNOT_RESTORE, FITS_NO_NODE, KEEPS_RESTARTING, RESTORES_SLOWLY};

fn assert_keeps_old_job(model: &mut Model, cause: &str) {
    model.until_status(Status::Running);
    let record = model.record();
    assert!(record.failure.as_ref().unwrap().contains(cause), "{:?}", record.failure);
    assert_eq!(record.desired, 1);
    assert_eq!(model.flink.starts.len(), 1);
}

#[test]
fn a_run_that_fits_no_node_does_not_stop_the_old_job() {
    for (config, cause) in
        [(Config::default(), "no node can fit"), (Config::application(), "the nodes are too small")]
    {
        let mut model = Model::running_with(config);
        model.apply(FITS_NO_NODE);
        assert_keeps_old_job(&mut model, cause);
    }
}

#[test]
fn the_old_job_releases_its_share_of_the_quota_to_the_next() {
    let mut model = Model::running_with(Config::application());
    // The quota fits a JobManager with one TaskManager (3328 MiB), but not beside the old job. It never fits two
    // TaskManagers, which a parallelism of 2 needs.
    let caps: Caps = serde_json::from_value(serde_json::json!({ "memory": "4GiB" })).unwrap();
    model.world.must(|view| quotas::set(view, quotas::DEFAULT, caps));
    model.parallelism = 2;
    model.apply("v1");
    assert_keeps_old_job(&mut model, "the default quota is reached");
    model.parallelism = 1;
    model.apply("v2");
    model.until_status(Status::Running);
    assert_eq!(model.last_started_version(), "v2");
}

#[test]
fn the_timeout_of_a_start_that_cannot_proceed_excludes_the_time_spent_suspended() {
    let mut model = Model::running_with(Config::application());
    model.request(Change::Suspend).unwrap();
    model.apply("v2");
    // Twice the default `health-timeout`.
    model.run_secs(600);
    // For 30 s after the resume, the node offers no Flink version, so the job cannot start. `kill_node` restarts
    // the node with the current `flink_versions`.
    let flink_versions = std::mem::take(&mut model.flink_versions);
    model.kill_node();
    model.request(Change::Resume).unwrap();
    model.run_secs(30);
    model.flink_versions = flink_versions;
    model.kill_node();
    model.until_status(Status::Running);
    assert_eq!(model.last_started_version(), "v2");
}

#[test]
fn a_job_whose_job_managers_crash_on_startup_is_replaced_from_its_newest_checkpoint() {
    let mut model = Model::running_with(Config::application());
    (0..2).for_each(|_| model.flink.checkpoint());
    let committed = model.flink.committed;
    model.crashing = model.job().map(|(id, _)| id);
    model.kill_job_manager();
    model.until_status(Status::Restarting);
    model.apply("v2");
    model.until_status(Status::Running);
    assert_eq!(model.last_start(), ("v2", committed));
}

#[test]
fn a_job_whose_task_hangs_or_whose_cancellation_hangs_is_replaced() {
    for mode in [UpgradeMode::Savepoint, UpgradeMode::LastState] {
        let mut model = Model::running_with(Config { mode, ..Config::application() });
        // A task that restores forever processes nothing, so every savepoint fails.
        model.flink.jobs.values_mut().for_each(|job| job.restoring_until_ms = u64::MAX);
        model.flink.cancels_slowly = mode == UpgradeMode::LastState;
        let committed = model.flink.committed;
        model.apply("v2");
        model.until_status(Status::Running);
        assert_eq!(model.last_start(), ("v2", committed));
    }
}

#[test]
fn restoring_state_is_limited_by_restore_timeout_and_not_by_health_timeout() {
    // Restoring takes ten minutes: more than the default `health-timeout` (5m), and less than the default
    // `restore-timeout` (1h). With a `restore-timeout` of two minutes, the deployment rolls back to `v1`.
    for (timeout, expected) in [(None, RESTORES_SLOWLY), (Some("2m"), "v1")] {
        let mut model = Model::running();
        model.policy.restore_timeout = timeout.map(|text| text.parse().unwrap());
        model.apply(RESTORES_SLOWLY);
        model.until_status(Status::Running);
        assert_eq!(model.last_started_version(), expected);
    }
}

#[test]
fn a_generation_keeps_the_flink_version_that_it_was_created_with() {
    let version = |model: &Model| model.job_record().options.flink_version.unwrap();
    let mut model = Model::running_with(Config { mode: UpgradeMode::LastState, ..Config::application() });
    // The node restarts with Flink 2.3 as its default.
    model.flink_versions = vec!["2.3", "1.20"];
    model.kill_node();
    model.run_secs(20);
    model.apply(CANNOT_RESTORE);
    model.until_status(Status::Running);
    let record = model.record();
    assert!(matches!(record.generations[1].verdict, GenerationVerdict::Failed(_)));
    // The upgrade took a savepoint, because a checkpoint is not portable between Flink versions.
    assert_eq!(record.generations[1].flink(), Some("2.3"));
    assert_eq!(record.savepoints.len(), 1);
    assert_eq!(version(&model).as_str(), "1.20");
    // A restart creates a generation, which gets the new default. A rollback to generation 1 keeps that one's version.
    for (change, expected) in [(Change::Restart, "2.3"), (Change::Rollback(Some(1)), "1.20")] {
        model.request(change).unwrap();
        model.until_status(Status::Running);
        assert_eq!(version(&model), expected);
    }
}

#[test]
fn a_failed_savepoint_hides_neither_a_failed_upgrade_nor_a_crash_loop() {
    let mut model = Model::running();
    model.policy.savepoint_interval = "5s".parse().ok();
    model.apply("v1");
    model.apply(FITS_NO_NODE);
    model.until_status(Status::Running);
    model.flink.savepoints_fail = true;
    model.run_secs(20);
    assert!(model.record().last_failure().unwrap().contains("no node can fit"));
    // Now the running job begins to crash, while its savepoints still fail.
    model.flink.jobs.values_mut().for_each(|job| job.version = KEEPS_RESTARTING.into());
    model.until_status(Status::Restarting);
    let (record, job) = (model.record(), model.job_record());
    assert!(
        record.last_failure().is_none() && record.problem("app", Some(&job)).unwrap().ends_with("it crashes")
    );
}
