//! Tests the problems that a deployment reports once its job has been healthy: stalled checkpoints, restart loops,
//! outages and failing savepoints.

use kv_client::record::from_bytes;
use records::deployments::{Change, DeploymentHealth, Status};
use records::jobs::report_problems;
use records::keys::JobOwnerKey;
use records::record::{Deployment, Job, JobState, Problem, ProblemKind, UpgradeMode};

use super::model::{Config, Model};
use crate::world::assert_encodes_to;

fn kinds(model: &Model) -> Vec<ProblemKind> {
    model.record().problems().iter().map(|problem| *problem.kind).collect()
}

/// Records problems as the owner of the deployment's job does, if there is one.
fn report(model: &Model, problems: &[Problem]) {
    let Some((id, _)) = model.job() else { return };
    if let Some(epoch) = model.world.view().created_at(&JobOwnerKey::new(&id)).unwrap() {
        model.world.must(|view| report_problems(view, &id, epoch, problems));
    }
}

pub(crate) fn report_stall(model: &Model) {
    let cause = "Connection refused\n at Kafka";
    report(model, &[Problem::new(ProblemKind::StalledCheckpoints, model.node_ms(), cause)]);
}

/// Reports stalled checkpoints, lets the deployment see them, and returns the time at which the stall began.
fn stall(model: &mut Model) -> u64 {
    let since = model.flink.now_ms;
    report_stall(model);
    model.step();
    since
}

#[test]
fn a_stall_is_shown_until_the_owner_withdraws_it_and_restarts_nothing() {
    let mut model = Model::running();
    assert_eq!(model.record().health(), DeploymentHealth::Healthy);
    let since = stall(&mut model);
    let revision = model.world.view().revision();
    model.step_secs(300);
    let record = model.record();
    assert_eq!(record.status(), Status::Running);
    assert_eq!(record.health(), DeploymentHealth::Unhealthy);
    assert_eq!(
        record.problems()[0].describe(since + 300_000),
        "checkpoints are stalled (for 5m): Connection refused"
    );
    assert_eq!(model.world.view().revision(), revision);
    assert_eq!(model.flink.starts.len(), 1);

    report(&model, &[]);
    model.step();
    assert_eq!(model.record().health(), DeploymentHealth::Healthy);
    assert_eq!(model.record().events.last().unwrap().text, "resolved: checkpoints are stalled");
}

#[test]
fn a_stalled_job_restarts_from_its_checkpoint_and_stays_unhealthy_until_it_completes_another() {
    for config in [Config::default(), Config::application()] {
        let mut model = Model::running_with(config);
        model.policy.restart_after_stall = "2m".parse().ok();
        model.apply("v1");
        // Let checkpoints complete, and then let the owner record the last one.
        model.run_secs(20);
        model.step_secs(3);
        let since = stall(&mut model);
        // At 110 s the limit of two minutes has not passed. At 150 s it has.
        model.step_secs(110);
        assert_eq!(model.flink.starts.len(), 1);
        let checkpoint = model.job_record().snapshots.checkpoint.unwrap().path.unwrap();
        model.step_secs(40);
        assert_eq!(model.flink.starts.len(), 2);
        assert_eq!(model.last_start(), ("v1", model.flink.files[&checkpoint]));
        let record = model.record();
        assert_eq!(record.problems()[0].since, since);
        assert_eq!(record.restarts(), 1);
        assert_eq!(record.desired, 1);
        model.until_status(Status::Running);
        assert_eq!(model.record().health(), DeploymentHealth::Healthy);
    }
}

#[test]
fn a_stalled_job_is_restarted_without_a_checkpoint_only_if_it_is_stateless() {
    for (mode, starts, expected_skips) in [(UpgradeMode::Savepoint, 1, 1), (UpgradeMode::Stateless, 2, 0)] {
        let mut model = Model::running_with(Config { has_checkpoints: false, mode, ..Config::default() });
        model.policy.restart_after_stall = "5s".parse().ok();
        model.apply("v1");
        stall(&mut model);
        model.step_secs(60);
        let skipped_restarts =
            model.record().events.iter().filter(|event| event.text.contains("is not restarted")).count();
        assert_eq!(model.flink.starts.len(), starts);
        assert_eq!(skipped_restarts, expected_skips);
        let stored = serde_json::json!(model.record());
        assert_eq!(stored["health"]["unrestartable_job"].is_string(), skipped_restarts == 1);
    }
}

#[test]
fn a_failed_stop_cancels_only_a_job_that_is_reported_as_stalled() {
    for (is_stalled, starts) in [(true, 2), (false, 1)] {
        let mut model = Model::running_with(Config::default());
        model.flink.savepoints_fail = true;
        // No checkpoint completes for ten minutes. That alone must not count: only the owner's report marks a stall.
        model.step_secs(600);
        if is_stalled {
            stall(&mut model);
        }
        model.apply("v2");
        model.step_secs(60);
        assert_eq!(model.flink.starts.len(), starts, "{:?}", model.record().events);
    }
}

#[test]
fn repeated_job_failures_are_a_problem_until_a_job_keeps_running() {
    let mut model = Model::running();
    // Three restarts within 15 minutes are a restart loop.
    for number in 1..=3 {
        assert_eq!(kinds(&model), []);
        model.flink.end(&model.job_id(), JobState::Failed);
        model.until(|model| model.record().restarts() == number);
        model.until_status(Status::Running);
    }
    assert_eq!(kinds(&model), [ProblemKind::Restarts]);
    assert!(model.record().problems()[0].cause.ends_with("it ended"));
    // A loop of quick restarts counts as over after a minute without one.
    model.run_secs(120);
    assert_eq!(model.record().health(), DeploymentHealth::Healthy);
}

#[test]
fn a_crash_looping_job_manager_is_a_problem_until_the_deployment_is_suspended() {
    let mut model = Model::running_with(Config::application());
    model.crashing = model.job().map(|(id, _)| id);
    model.kill_job_manager();
    // An outage becomes a problem after 60 s.
    model.run_secs(90);
    assert_eq!(kinds(&model), [ProblemKind::Restarts, ProblemKind::NotRunning]);
    assert_eq!(model.record().problems()[0].cause, "the JobManager has exited");
    model.request(Change::Suspend).unwrap();
    model.until_status(Status::Suspended);
    assert_eq!(model.record().health(), DeploymentHealth::Inactive);
    assert!(kinds(&model).is_empty());
}

#[test]
fn upgrades_are_neither_restarts_nor_problems() {
    let mut model = Model::running();
    for version in ["v2", "v3", "v4", "v5"] {
        model.apply(version);
        model.until(|model| {
            assert_eq!(kinds(model), []);
            model.record().status() == Status::Running
        });
    }
    assert_eq!(model.record().restarts(), 0);
}

#[test]
fn failing_savepoints_are_a_problem_until_one_succeeds() {
    let mut model = Model::running();
    model.policy.savepoint_interval = "5s".parse().ok();
    model.apply("v1");
    for (fails, expected) in [(true, vec![ProblemKind::FailingSavepoints]), (false, vec![])] {
        model.flink.savepoints_fail = fails;
        model.run_secs(20);
        assert_eq!(kinds(&model), expected);
    }
}

/// A restart after a stall continues from the last checkpoint. That is not allowed if a periodic savepoint is newer.
#[test]
fn a_stalled_job_is_not_restarted_from_before_its_last_savepoint() {
    let mut model = Model::running();
    model.policy.restart_after_stall = "30s".parse().ok();
    model.policy.savepoint_interval = "10s".parse().ok();
    model.apply("v1");
    stall(&mut model);
    model.step_secs(120);
    assert!(!model.record().savepoints.is_empty());
    assert_eq!(model.flink.starts.len(), 1);
    assert_eq!(kinds(&model), [ProblemKind::StalledCheckpoints]);
}

#[test]
fn the_stored_forms_of_problems_are_pinned() {
    let stored = [
        include_str!("../../../testdata/deployment-with-problems.json"),
        include_str!("../../../testdata/job-with-problems.json"),
    ];
    let record: Deployment = from_bytes(stored[0].as_bytes()).unwrap();
    let job: Job = from_bytes(stored[1].as_bytes()).unwrap();
    assert_encodes_to(&record, stored[0]);
    assert_encodes_to(&job, stored[1]);
    assert_eq!(record.health(), DeploymentHealth::Unhealthy);
    assert_eq!(record.problems(), job.problems.as_slice());
    assert_eq!(record.policy.restart_after_stall, "1m".parse().ok());
}
