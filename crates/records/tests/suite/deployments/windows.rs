//! Tests the failure windows in which a controller of Flink jobs can lose state or run a job twice. Each numbered test
//! injects one such failure, and the Flink model checks that no state is lost.

use std::collections::BTreeSet;

use records::deployments::{Change, Status};
use records::record::{JobState, StartFrom, UpgradeMode};

use super::model::Model;

/// Starts an upgrade, and runs it until Flink has ended the old job.
fn stopped(mut model: Model) -> Model {
    model.apply("v2");
    model.until(|model| model.flink.live().is_empty());
    model
}

fn assert_runs_from_last_savepoint(model: &mut Model, version: &str) {
    model.settle(Status::Running);
    assert_eq!(model.last_start(), (version, model.flink.floor));
}

/// Checks that the deployment blocks for this reason, and that neither an apply nor a plain resume starts a job.
#[track_caller]
pub fn assert_blocked(model: &mut Model, reason: &str) {
    model.settle(Status::Blocked);
    let (advice, starts) = (model.record().waits_for("app").unwrap(), model.flink.starts.len());
    assert!(advice.contains(reason) && advice.contains("--from-savepoint"), "{advice}");
    model.apply("another");
    (0..20).for_each(|_| model.step());
    assert!(model.flink.starts.len() == starts && model.request(Change::Resume, None).is_err());
}

#[test]
fn w01_an_upgrade_survives_a_node_and_dispatcher_crash_before_the_savepoint_is_recorded() {
    let mut model = stopped(Model::running());
    model.kill_node();
    model.kill_dispatcher();
    assert_runs_from_last_savepoint(&mut model, "v2");
}

#[test]
fn w02_an_upgrade_uses_a_savepoint_that_completed_although_the_stop_failed() {
    let mut model = Model::running();
    model.flink.stops_fail = true;
    assert_runs_from_last_savepoint(&mut stopped(model), "v2");
}

#[test]
fn w03_a_lost_response_to_a_submission_starts_no_second_job() {
    let mut model = stopped(Model::running());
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
    (0..10).for_each(|_| model.step());
    model.kill_node();
    (0..400).for_each(|_| model.step());
    assert_eq!(model.job().unwrap().0, old);
    model.flink.cancels_slowly = false;
    model.settle(Status::Running);
    assert_eq!(model.last_start(), ("v2", model.flink.jobs[&old].state));
}

#[test]
fn w05_a_lost_job_that_flink_recovers_late_is_cancelled_and_blocks_the_deployment() {
    let mut model = Model::running();
    let (old, _) = model.job().unwrap();
    let recovered = std::mem::take(&mut model.flink.jobs);
    model.until(|model| model.job().is_some_and(|(id, _)| id != old));
    model.flink.jobs = recovered;
    (0..3).for_each(|_| model.flink.checkpoint());
    assert_blocked(&mut model, "Flink cannot find");
    assert_eq!(model.flink.live(), []);
}

#[test]
fn w06_missing_state_blocks_the_deployment() {
    let mut model = Model::running();
    model.flink.end(&model.job().unwrap().0, JobState::Failed);
    model.flink.files.clear();
    assert_blocked(&mut model, "Flink cannot find file:/c/");
    model.flink.committed = 0;
    model.request(Change::Resume, Some(StartFrom::Empty)).unwrap();
    assert_runs_from_last_savepoint(&mut model, "another");
}

#[test]
fn w07_no_cleanup_removes_the_checkpoint_of_a_last_state_upgrade() {
    let mut model = Model::running();
    model.policy.upgrade_mode = UpgradeMode::LastState;
    model.policy.savepoint_keep = Some(1);
    model.apply("broken");
    model.settle(Status::Running);
    let (_, job) = model.job().unwrap();
    assert!(model.flink.files.contains_key(job.spec.savepoint_path.as_ref().unwrap()));
    assert_eq!(job.spec.restore_mode, Some(records::record::RestoreMode::NoClaim));
    assert!(job.spec.configuration.values().any(|value| value == "RETAIN_ON_CANCELLATION"));
}

#[test]
fn w08_no_job_id_is_used_twice() {
    let mut model = Model::running();
    for change in [Change::Restart, Change::Restart] {
        model.request(change, None).unwrap();
        model.settle(Status::Running);
    }
    let prefixes: BTreeSet<_> = model.flink.starts.iter().map(|(id, ..)| &id.as_str()[..6]).collect();
    assert_eq!(prefixes.len(), 3);
}

#[test]
fn w09_the_result_of_an_old_job_blocks_no_new_one() {
    let mut model = Model::running();
    model.request(Change::Delete, None).unwrap();
    model.until(|model| model.world.view().get(&super::model::key()).unwrap().is_none());
    model.flink.floor = 0;
    model.flink.committed = 0;
    // Even with the same random bits, the new deployment skips the ids that the old runs still have.
    model.apply("v1");
    model.settle(Status::Running);
    assert_eq!(model.flink.jobs.len(), 2);
}

#[test]
fn w10_the_initial_savepoint_survives_a_failed_first_generation() {
    let mut model = Model::new();
    model.flink.floor = *model.flink.files.entry("s3://first".into()).or_insert(7);
    let mut run = model.run("broken");
    run.stated.savepoint_path = Some("s3://first".into());
    model.request(Change::Apply(model.policy.clone(), Box::new(run.clone())), None).unwrap();
    model.until(|model| model.record().failures == 3);
    run.spec.args = vec!["v1".into()];
    run.stated.program_args = None;
    model.request(Change::Apply(model.policy.clone(), Box::new(run.clone())), None).unwrap();
    assert_runs_from_last_savepoint(&mut model, "v1");
    // The savepoint path is still in the spec, but later upgrades ignore it.
    run.stated.parallelism = Some(2);
    model.request(Change::Apply(model.policy.clone(), Box::new(run)), None).unwrap();
    assert_runs_from_last_savepoint(&mut model, "v1");
    assert!(model.flink.floor > 7);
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
        model.settle(Status::Running);
        assert_eq!(model.last_start(), ("v1", model.flink.jobs[&id].state));
    }
    assert_eq!(delays.iter().map(|ms| (ms - delays[0]) / 1000).collect::<Vec<_>>(), [0, 1, 3, 7]);
}

fn with_retention() -> Model {
    let mut model = Model::running();
    model.policy.savepoint_interval = "10s".parse().ok();
    model.policy.savepoint_keep = Some(2);
    stopped(model)
}

fn savepoints(model: &Model) -> Vec<String> {
    model.flink.files.keys().filter(|path| path.contains("savepoint")).cloned().collect()
}

#[test]
fn w12_retention_keeps_the_savepoint_of_the_upgrade() {
    let mut model = with_retention();
    let (upgrade, end_ms) = (savepoints(&model).remove(0), model.flink.now_ms + 100_000);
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
    model.until(|model| model.record().savepoints.len() == 7);
    model.flink.disposals_fail = false;
    model.until(|model| model.record().savepoints.len() == 3);
    assert!(savepoints(&model).len() <= 4, "{:?}", savepoints(&model));
}

#[test]
fn w14_a_missing_job_or_an_unretained_checkpoint_blocks_the_deployment() {
    let mut model = stopped(Model::running());
    model.kill_job_manager();
    assert_blocked(&mut model, "while it was stopping");
    model.flink.discards_checkpoints = true;
    model.request(Change::Resume, Some(StartFrom::Savepoint(savepoints(&model).remove(0)))).unwrap();
    assert_runs_from_last_savepoint(&mut model, "another");

    model.flink.end(&model.job().unwrap().0, JobState::Failed);
    assert_blocked(&mut model, "has not retained checkpoint");
}
