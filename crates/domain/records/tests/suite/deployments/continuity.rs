//! Tests that a deployment never continues from the wrong state. Each test covers a case in which Flink alone would.

use records::deployments::{Change, Status};
use records::jobs::{Observed, TakeSavepoint, request_savepoint};
use records::record::{JobState, UpgradeMode};

use super::model::{Config, Model};
use super::versions::{CANNOT_RESTORE, KEEPS_RESTARTING, SETS_OLD_SAVEPOINT};
use super::windows::assert_blocked;

fn without_checkpoints(config: Config) -> Model {
    Model::running_with(Config { has_checkpoints: false, ..config })
}

/// Takes a savepoint as a user does, and returns its state.
fn savepoint(model: &mut Model) -> u64 {
    let request = TakeSavepoint {
        job: model.job_id(),
        id: "mine".into(),
        now_ms: model.flink.now_ms,
        stops: false,
        dir: None,
    };
    model.world.must(|view| request_savepoint(view, &request));
    model.until(|model| !model.record().savepoints.is_empty());
    model.flink.min_start_state
}

fn until_replaced(model: &mut Model) {
    let starts = model.flink.starts.len();
    model.until(|model| model.flink.starts.len() > starts && model.record().status() == Status::Running);
}

#[test]
fn a_job_without_checkpoints_continues_from_its_savepoint_or_is_blocked() {
    let faults: [fn(&mut Model); 2] = [Model::kill_job_manager, |model| model.flink.kill_task_manager()];
    for (config, fault) in [Config::default(), Config::application()]
        .into_iter()
        .flat_map(|config| faults.map(|fault| (config, fault)))
    {
        let mut model = without_checkpoints(config);
        let state = savepoint(&mut model);
        fault(&mut model);
        until_replaced(&mut model);
        assert_eq!(model.last_start(), ("v1", state));

        // The same fault, but without a savepoint.
        let mut model = without_checkpoints(config);
        fault(&mut model);
        assert_blocked(&mut model, "has left no known checkpoint or savepoint");
    }
}

#[test]
fn the_savepoint_of_a_job_that_has_just_restarted_empty_is_not_used() {
    let mut model = without_checkpoints(Config::default());
    model.apply("v2");
    // The stop is requested, but Flink has not taken the savepoint yet. The lost TaskManager then restarts the job from
    // empty state, so that is what the savepoint contains.
    model.until(|model| model.job_record().has_unsettled_stop());
    model.flink.kill_task_manager();
    assert_blocked(&mut model, "was restarted by Flink from empty state");
}

#[test]
fn only_a_job_with_checkpoints_is_rescaled_or_drained_in_place() {
    // Without checkpoints, the rescale and the drain each replace the job, which makes three jobs in total.
    for (has_checkpoints, jobs) in [(true, 1), (false, 3)] {
        let mut model =
            Model::running_with(Config { has_checkpoints, is_adaptive: true, ..Config::application() });
        model.parallelism = 2;
        model.apply("v1");
        model.until_status(Status::Running);
        model.draining = model.job().map(|(id, _)| id);
        model.run_secs(40);
        let record = model.record();
        assert_eq!(record.status(), Status::Running);
        assert_eq!(model.flink.starts.len(), jobs);
        assert_eq!(record.failure, None);
    }
}

#[test]
fn a_job_that_flink_has_started_from_other_state_is_rolled_back() {
    for has_checkpoints in [true, false] {
        let mut model = Model::running_with(Config { has_checkpoints, ..Config::default() });
        model.apply(SETS_OLD_SAVEPOINT);
        model.until_status(Status::RollingBack);
        let failure = model.record().failure.unwrap();
        assert!(failure.contains("was started by Flink from s3://old/savepoint-0 instead of"), "{failure}");
        model.until_status(Status::Running);
        assert_eq!(model.last_start(), ("v1", model.flink.min_start_state));
    }
}

#[test]
fn a_checkpoint_just_before_a_job_manager_crash_makes_the_generation_healthy() {
    let mut model = Model::running_with(Config::application());
    model.apply("v2");
    model.until(|model| model.flink.starts.len() == 2);
    // The JobManager dies before the owner has polled this checkpoint, so only the next JobManager can report it.
    model.flink.checkpoint();
    model.kill_job_manager();
    // From now on the job completes no checkpoint, so only the one above can make it healthy.
    model.flink.jobs.get_mut(&model.job_id()).unwrap().version = KEEPS_RESTARTING.into();
    model.run_secs(60);
    assert_eq!(model.record().stable, Some(2));
    assert_eq!(model.flink.starts.len(), 2);
}

#[test]
fn a_lost_job_continues_only_from_a_checkpoint_that_is_known_to_be_its_newest() {
    // A node can list local files, so it finds the checkpoints that it has not seen. In object storage it cannot, so it
    // knows only the last checkpoint that it saw. If Flink keeps one checkpoint, trying it is safe, because a newer one
    // would have deleted it. If Flink keeps several, an outdated one would restore without an error.
    for (has_local_files, checkpoints_kept, unseen_checkpoints, blocked_by) in [
        (true, 3, 2, None),
        (false, 1, 0, None),
        (false, 1, 1, Some("Flink cannot find s3://c/")),
        (false, 3, 1, Some("may have completed a checkpoint after s3://c/")),
    ] {
        let mut model =
            Model::running_with(Config { has_local_files, checkpoints_kept, ..Config::default() });
        (0..unseen_checkpoints).for_each(|_| model.flink.checkpoint());
        model.kill_job_manager();
        match blocked_by {
            Some(reason) => assert_blocked(&mut model, reason),
            None => until_replaced(&mut model),
        }
    }
}

/// Such a savepoint commits no output, so the committed output corresponds to the checkpoint.
#[test]
fn the_next_job_prefers_a_checkpoint_to_a_newer_savepoint_that_did_not_stop_the_job() {
    let model = Model::running();
    let (id, mut job) = model.job().unwrap();
    let mut report = model.flink.fresh_report(&id);
    let newer_id = 99;
    report.savepoints.push(records::record::StateSnapshot::new(
        newer_id,
        Some("s3://later".into()),
        model.flink.now_ms,
    ));
    let checkpoint = report.checkpoint.clone().unwrap().path;
    job.observe(&id, &Observed::Ended { state: JobState::Failed, report, is_undrained: false });
    let next = records::jobs::continuation(&job, records::jobs::Restart::Successor);
    assert_eq!(next, records::jobs::Continuation::Snapshot(checkpoint));
}

/// The job is stopped directly on Flink. That may have been `flink stop --drain`, which fires all event-time timers and
/// so makes the savepoint unfit to continue from.
#[test]
fn a_stop_outside_the_deployment_blocks_it_because_the_job_may_be_drained() {
    let mut model = Model::running();
    let stops_job = true;
    model.flink.savepoint(&model.job_id(), stops_job).unwrap();
    assert_blocked(&mut model, "if that drained it");
}

/// The backup predates the upgrade, so the newest state is known only from the plugin's index in the state directory.
/// That index names no state if the job takes no checkpoints or was stopped, and the deployment then blocks.
#[test]
fn after_a_restore_an_application_continues_from_its_newest_checkpoint() {
    for (has_checkpoints, is_suspended) in [(true, false), (true, true), (false, false)] {
        let mut model = Model::running_with(Config { has_checkpoints, ..Config::application() });
        let backup = model.world.view();
        model.apply("v2");
        model.until_status(Status::Running);
        if is_suspended {
            model.request(Change::Suspend).unwrap();
            model.until_status(Status::Suspended);
        }
        model.restore(&backup);
        if has_checkpoints && !is_suspended {
            let committed = model.flink.committed;
            until_replaced(&mut model);
            assert_eq!(model.last_start(), ("v1", committed));
        } else {
            assert_blocked(&mut model, "the store was restored from a backup");
        }
    }
}

#[test]
fn after_a_restore_a_session_deployment_is_blocked_unless_its_job_still_runs() {
    for was_upgraded in [false, true] {
        let mut model = Model::running();
        let backup = model.world.view();
        // An upgrade after the backup ends the job that the backup knows.
        if was_upgraded {
            model.apply("v2");
            model.until_status(Status::Running);
        }
        model.restore(&backup);
        model.apply("v3");
        model.until_status(if was_upgraded { Status::Blocked } else { Status::Running });
    }
}

#[test]
fn a_rollback_reverts_the_settings_of_the_failed_apply() {
    let mut model = Model::running();
    model.policy.upgrade_mode = UpgradeMode::Stateless;
    // The Flink model checks state continuity unless its own mode is stateless.
    model.flink.config.mode = UpgradeMode::Stateless;
    model.apply(CANNOT_RESTORE);
    model.until_status(Status::RollingBack);
    model.flink.config.mode = UpgradeMode::Savepoint;
    model.until_status(Status::Running);
    assert_eq!(model.record().policy.upgrade_mode, UpgradeMode::Savepoint);
}

#[test]
fn apply_warns_of_a_stateful_run_without_checkpoints() {
    assert!(Model::new().apply("v1").warnings[0].contains("does not enable checkpoints"));
    assert!(without_checkpoints(Config::default()).apply("v2").warnings[0].contains("takes no checkpoints"));
    assert_eq!(Model::running().apply("v2").warnings, Vec::<String>::new());
    assert_eq!(
        Model::with_config(Config { mode: UpgradeMode::Stateless, ..Config::default() }).apply("v1").warnings,
        Vec::<String>::new()
    );
}

#[test]
fn the_state_changelog_is_rejected() {
    let mut model = Model::new();
    let mut run = model.template("v1");
    run.spec.configuration.insert("state.changelog.enabled".into(), " True".into());
    let rejection = model.request(Change::Apply(model.policy.clone(), Box::new(run))).unwrap_err();
    assert!(rejection.text.contains("state changelog"));
}
