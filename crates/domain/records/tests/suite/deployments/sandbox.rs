//! Tests that each sandboxed application of a deployment may read the state that it starts from, and only while it
//! needs it.
//!
//! A sandbox shows the deployment's own directory, and the further directories in the job's `readable_state`. To *check*
//! state means here that a dispatcher authorizes the user to read it. `holds_jobs` enables the early start of upgrades.

use std::collections::BTreeSet;

use records::deployments::{self, Change, ChangeRequest, NextState, Status};
use records::ownership::Actor;
use records::record::{JobState, Mode, StartFrom, UpgradeMode};
use records::{JobId, View};

use super::model::{Config, Model, RANDOM_BITS};
use super::versions::CANNOT_RESTORE;

/// A savepoint in another deployment's directory.
const FOREIGN: &str = "deployments/old/savepoints/savepoint-ffffff-0123456789ab";

fn sandboxed(mode: UpgradeMode, holds_jobs: bool) -> Model {
    Model::with_config(Config {
        mode,
        holds_jobs,
        has_local_files: true,
        is_sandboxed: true,
        ..Config::application()
    })
}

/// Builds a request without committing it.
fn build_request(model: &Model, change: Change, start: Option<StartFrom>) -> ChangeRequest {
    let mut request =
        ChangeRequest::new("app".into(), change, Actor::ANONYMOUS, RANDOM_BITS, model.flink.now_ms);
    request.start = start;
    request
}

fn change_to(model: &Model, version: &str) -> Change {
    Change::Apply(model.policy.clone(), Box::new(model.template(version)))
}

/// Returns the state whose access must be checked before the request is accepted, if any.
fn to_check(view: &View, request: &ChangeRequest) -> Option<NextState> {
    deployments::state_to_check(view, request).unwrap().map(|(_, state)| state)
}

/// Returns the directories that the current job may read besides its own.
fn readable(model: &Model) -> Vec<String> {
    Vec::from_iter(model.job_record().readable_state.clone())
}

/// Starts a single run, and lets a new deployment adopt its job. Returns that job's id too.
fn with_adopted_application(mode: UpgradeMode, holds_jobs: bool) -> (Model, JobId) {
    let (mut model, id) = (sandboxed(mode, holds_jobs), JobId::from_random(u128::MAX));
    model.submit_single("v1", &id);
    model.until(|model| model.job().is_some_and(|(_, job)| job.snapshots.checkpoint.is_some()));
    model.request_from(change_to(&model, "v1"), StartFrom::Adopt(id.clone())).unwrap();
    model.until_status(Status::Running);
    (model, id)
}

#[test]
fn the_state_of_an_adopted_application_survives_an_upgrade_and_its_rollback() {
    for mode in [UpgradeMode::Savepoint, UpgradeMode::LastState] {
        for holds_jobs in [false, true] {
            for (version, running) in [("v2", "v2"), (CANNOT_RESTORE, "v1")] {
                let (mut model, adopted) = with_adopted_application(mode, holds_jobs);
                assert_eq!(
                    model.job_record().state_deployment(),
                    None,
                    "the adopted job keeps its run's directory"
                );
                model.apply(version);
                model.until(|model| model.flink.starts.len() == 2);
                model.until_status(Status::Running);
                assert_eq!(model.last_started_version(), running);
                assert!(model.last_initial_state() > 0);
                assert_eq!(readable(&model), [format!("runs/{adopted}")]);
                // After two restarts, the deployment no longer needs the adopted job's directory.
                for _ in 0..2 {
                    model.request(Change::Restart).unwrap();
                    model.until_status(Status::Running);
                }
                assert!(readable(&model).is_empty());
                assert_eq!(model.flink.starts.len(), 4);
            }
        }
    }
}

#[test]
fn every_successor_of_a_failed_adopted_application_reads_its_checkpoint() {
    let holds_jobs = false;
    let (mut model, adopted) = with_adopted_application(UpgradeMode::Savepoint, holds_jobs);
    for starts in 2..=3 {
        model.flink.end(&model.job_id(), JobState::Failed);
        // Unlike `until`, `step` completes no checkpoint, so each successor needs the adopted job's.
        for _ in 0..200 {
            if model.flink.starts.len() < starts {
                model.step();
            }
        }
        assert_eq!(readable(&model), [format!("runs/{adopted}")]);
        assert_eq!(model.flink.starts.len(), starts);
    }
}

#[test]
fn a_named_savepoint_is_checked_once_and_stays_readable_until_the_deployment_has_its_own() {
    for holds_jobs in [false, true] {
        let (mut model, path) =
            (sandboxed(UpgradeMode::Savepoint, holds_jobs), format!("file:/state/{FOREIGN}"));
        model.apply("v1");
        model.until_status(Status::Running);
        let saved_state = 1000;
        model.flink.files.insert(path.clone(), saved_state);
        let mut named = build_request(&model, Change::Restart, Some(StartFrom::Savepoint(path.clone())));
        named.id = Some("once".into());
        assert_eq!(to_check(&model.world.view(), &named), Some(NextState::Named(path.clone())));
        // The dispatcher has authorized the path, and grants its directory.
        named.grant = Some((path, BTreeSet::from([FOREIGN.to_owned()])));
        model.world.must(|view| deployments::change(view, &named));
        assert_eq!(to_check(&model.world.view(), &named), None, "a retry needs no second check");
        model.until_status(Status::Running);
        assert_eq!(model.last_initial_state(), saved_state);
        assert_eq!(readable(&model), [FOREIGN.to_owned()]);
        // After two restarts, the deployment needs only savepoints of its own.
        for _ in 0..2 {
            assert_eq!(to_check(&model.world.view(), &build_request(&model, Change::Restart, None)), None);
            model.request(Change::Restart).unwrap();
            model.until_status(Status::Running);
        }
        assert!(readable(&model).is_empty() && model.record().granted_directories().is_empty());
    }
}

#[test]
fn a_move_from_the_session_cluster_is_checked_before_the_job_stops() {
    let mut model = Model::running();
    let as_application = |model: &Model| {
        let mut run = model.template("v1");
        run.options.mode = Some(Mode::Application);
        to_check(
            &model.world.view(),
            &build_request(model, Change::Apply(model.policy.clone(), Box::new(run)), None),
        )
    };
    assert!(matches!(as_application(&model), Some(NextState::OfSessionJob(path)) if path.contains("/chk-")));
    // An upgrade that stays on the session cluster has no sandbox, and so needs no check.
    assert_eq!(to_check(&model.world.view(), &build_request(&model, change_to(&model, "v2"), None)), None);
    model.request(Change::Suspend).unwrap();
    model.until_status(Status::Suspended);
    assert_eq!(as_application(&model), Some(NextState::Recorded(model.record().savepoints[0].path.clone())));
}
