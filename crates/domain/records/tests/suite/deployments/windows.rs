//! Tests the failure windows in which a controller of Flink jobs can lose state or run a job twice. Each numbered test
//! injects one such failure, and the Flink model checks that no state is lost.

use std::collections::BTreeSet;

use records::deployments::{Change, Status};
use records::record::{JobState, StartFrom, UpgradeMode};

use super::model::Model;
use super::versions::CANNOT_RESTORE;

/// Starts an upgrade, and runs it until Flink has ended the old job.
fn upgrade_until_old_job_ends(mut model: Model) -> Model {
    model.apply("v2");
    model.until(|model| model.flink.live().is_empty());
    model
}

fn assert_runs_from_last_savepoint(model: &mut Model, version: &str) {
    model.until_status(Status::Running);
    assert_eq!(model.last_start(), (version, model.flink.min_start_state));
}

/// Checks that the deployment blocks for this reason, and that neither an apply nor a plain resume starts a job.
#[track_caller]
pub(crate) fn assert_blocked(model: &mut Model, reason: &str) {
    model.until_status(Status::Blocked);
    let (advice, starts) = (model.record().waits_for("app").unwrap(), model.flink.starts.len());
    assert!(advice.contains(reason) && advice.contains("--from-savepoint"), "{advice}");
    model.apply("another");
    model.step_secs(20);
    assert!(model.flink.starts.len() == starts && model.request(Change::Resume).is_err());
}

#[test]
fn w01_an_upgrade_survives_a_node_and_dispatcher_crash_before_the_savepoint_is_recorded() {
    let mut model = upgrade_until_old_job_ends(Model::running());
    model.kill_node();
    model.kill_dispatcher();
    assert_runs_from_last_savepoint(&mut model, "v2");
}

#[test]
fn w02_an_upgrade_uses_a_savepoint_that_completed_although_the_stop_failed() {
    let mut model = Model::running();
    model.flink.stops_fail = true;
    assert_runs_from_last_savepoint(&mut upgrade_until_old_job_ends(model), "v2");
}

#[test]
fn w03_a_lost_response_to_a_submission_starts_no_second_job() {
    let mut model = upgrade_until_old_job_ends(Model::running());
    model.until(|model| model.flink.starts.len() == 2);
    model.kill_node();
    assert_runs_from_last_savepoint(&mut model, "v2");
    assert_eq!(model.flink.starts.len(), 2);
}

#[test]
fn w04_no_new_job_starts_while_a_cancellation_is_pending() {
    let mut model = Model::running();
    model.policy.upgrade_mode = UpgradeMode::LastState;
    model.flink.cancels_slowly = true;
    let (old, _) = model.job().unwrap();
    model.apply("v2");
    model.step_secs(10);
    model.kill_node();
    // Longer than the 90 s after which an application would be killed. A job on a session cluster cannot be killed.
    model.step_secs(400);
    assert_eq!(model.job_id(), old);
    model.flink.cancels_slowly = false;
    model.until_status(Status::Running);
    assert_eq!(model.last_start(), ("v2", model.flink.jobs[&old].state));
}

#[test]
fn w05_a_lost_job_that_flink_recovers_late_is_cancelled_and_blocks_the_deployment() {
    let mut model = Model::running();
    let (old, _) = model.job().unwrap();
    // Flink forgets the job, and recovers it only after the deployment has admitted the next one.
    let recovered = std::mem::take(&mut model.flink.jobs);
    model.until(|model| model.job().is_some_and(|(id, _)| id != old));
    model.flink.jobs = recovered;
    // The recovered job's new checkpoints delete the one from which the next job was to start.
    (0..3).for_each(|_| model.flink.checkpoint());
    assert_blocked(&mut model, "Flink cannot find");
    assert_eq!(model.flink.live(), []);
}

#[test]
fn w06_missing_state_blocks_the_deployment() {
    let mut model = Model::running();
    model.flink.end(&model.job_id(), JobState::Failed);
    model.flink.files.clear();
    assert_blocked(&mut model, "Flink cannot find file:/c/");
    // The user accepts the loss of the state. `assert_blocked` has applied the version `another`.
    model.flink.committed = 0;
    model.request_from(Change::Resume, StartFrom::Empty).unwrap();
    assert_runs_from_last_savepoint(&mut model, "another");
}

#[test]
fn w07_no_cleanup_removes_the_checkpoint_of_a_last_state_upgrade() {
    let mut model = Model::running();
    model.policy.upgrade_mode = UpgradeMode::LastState;
    model.policy.savepoint_keep = Some(1);
    model.apply(CANNOT_RESTORE);
    model.until_status(Status::Running);
    let (_, job) = model.job().unwrap();
    assert!(model.flink.files.contains_key(job.spec.savepoint_path.as_ref().unwrap()));
    assert_eq!(job.spec.restore_mode, Some(records::record::RestoreMode::NoClaim));
    assert!(job.spec.configuration.values().any(|value| value == "RETAIN_ON_CANCELLATION"));
}

#[test]
fn w08_no_job_id_is_used_twice() {
    let mut model = Model::running();
    for change in [Change::Restart, Change::Restart] {
        model.request(change).unwrap();
        model.until_status(Status::Running);
    }
    // Flink names a savepoint after the first six digits of its job's id, so even those must differ.
    let prefixes: BTreeSet<_> = model.flink.starts.iter().map(|start| &start.id.as_str()[..6]).collect();
    assert_eq!(prefixes.len(), 3);
}

#[test]
fn w09_a_recreated_deployment_reuses_no_job_id_of_the_deleted_one() {
    let mut model = Model::running();
    model.request(Change::Delete).unwrap();
    model.until(|model| model.world.view().get(&super::model::key()).unwrap().is_none());
    // The new deployment may start from empty state.
    model.flink.min_start_state = 0;
    model.flink.committed = 0;
    // Even with the same random bits, the new deployment skips the ids that the old runs still have.
    let change = Change::Apply(model.policy.clone(), Box::new(model.template("v1")));
    model.request_from(change, StartFrom::Empty).unwrap();
    model.until_status(Status::Running);
    assert_eq!(model.flink.jobs.len(), 2);
}

#[test]
fn w10_the_initial_savepoint_survives_a_failed_first_generation() {
    let mut model = Model::new();
    let initial_state = 7;
    model.flink.files.insert("s3://first".into(), initial_state);
    model.flink.min_start_state = initial_state;
    let mut run = model.template(CANNOT_RESTORE);
    run.stated.savepoint_path = Some("s3://first".into());
    model.request(Change::Apply(model.policy.clone(), Box::new(run.clone()))).unwrap();
    // There is no generation to roll back to, so the deployment keeps retrying. Let it fail several times.
    model.until(|model| model.record().failures == 3);
    run.spec.args = vec!["v1".into()];
    run.stated.program_args = None;
    model.request(Change::Apply(model.policy.clone(), Box::new(run.clone()))).unwrap();
    assert_runs_from_last_savepoint(&mut model, "v1");
    // The savepoint path is still in the spec, but later upgrades ignore it. The parallelism only causes an upgrade.
    run.stated.parallelism = Some(2);
    model.request(Change::Apply(model.policy.clone(), Box::new(run))).unwrap();
    assert_runs_from_last_savepoint(&mut model, "v1");
    assert!(model.flink.min_start_state > initial_state);
}

#[test]
fn w11_a_failed_job_restarts_from_its_last_checkpoint_with_backoff() {
    let (mut model, mut delays) = (Model::running(), Vec::new());
    for _ in 0..4 {
        let ((id, _), failed_ms) = (model.job().unwrap(), model.flink.now_ms);
        // The job fails before its owner has seen this checkpoint.
        model.flink.checkpoint();
        model.flink.end(&id, JobState::Failed);
        model.until(|model| model.job().is_some_and(|(next, _)| next != id));
        delays.push(model.flink.now_ms - failed_ms);
        model.until_status(Status::Running);
        assert_eq!(model.last_start(), ("v1", model.flink.jobs[&id].state));
    }
    // The backoff is 1, 2, 4 and 8 s. Each restart also takes a fixed time, so compare with the first.
    let extra_seconds: Vec<_> = delays.iter().map(|ms| (ms - delays[0]) / 1000).collect();
    assert_eq!(extra_seconds, [0, 1, 3, 7]);
}

/// Returns a deployment in the middle of an upgrade, which takes a savepoint every 10 s and keeps two of them.
fn with_retention() -> Model {
    let mut model = Model::running();
    model.policy.savepoint_interval = "10s".parse().ok();
    model.policy.savepoint_keep = Some(2);
    upgrade_until_old_job_ends(model)
}

fn savepoints(model: &Model) -> Vec<String> {
    model.flink.files.keys().filter(|path| path.contains("savepoint")).cloned().collect()
}

#[test]
fn w12_retention_keeps_the_savepoint_of_the_upgrade() {
    let mut model = with_retention();
    let (upgrade, end_ms) = (savepoints(&model).remove(0), model.flink.now_ms + 100_000);
    // The record lists two periodic savepoints and the upgrade's. The storage may have one more in the meantime.
    model.until(|model| model.flink.now_ms > end_ms && model.record().savepoints.len() == 3);
    assert!(
        savepoints(&model).contains(&upgrade) && savepoints(&model).len() <= 4,
        "{:?}",
        savepoints(&model)
    );
}

#[test]
fn w13_a_savepoint_whose_deletion_fails_is_not_forgotten() {
    let mut model = with_retention();
    model.flink.disposals_fail = true;
    // Normally the record lists three savepoints: two periodic ones and the upgrade's. Now the list must keep growing.
    model.until(|model| model.record().savepoints.len() == 7);
    model.flink.disposals_fail = false;
    model.until(|model| model.record().savepoints.len() == 3);
    assert!(savepoints(&model).len() <= 4, "{:?}", savepoints(&model));
}

#[test]
fn w14_a_missing_job_or_an_unretained_checkpoint_blocks_the_deployment() {
    let mut model = upgrade_until_old_job_ends(Model::running());
    // The session cluster forgets the stopped job before its owner has recorded the savepoint.
    model.kill_job_manager();
    assert_blocked(&mut model, "while it was stopping");
    // The user resumes from that savepoint. The new job deletes its checkpoints when it fails, which blocks again.
    model.flink.discards_checkpoints = true;
    model.request_from(Change::Resume, StartFrom::Savepoint(savepoints(&model).remove(0))).unwrap();
    assert_runs_from_last_savepoint(&mut model, "another");

    model.flink.end(&model.job_id(), JobState::Failed);
    assert_blocked(&mut model, "has not retained checkpoint");
}
