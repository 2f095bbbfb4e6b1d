//! Tests that a new deployment does not ignore the state of an earlier one, and that its file does not undo a choice.

use records::deployments::{Change, EarlierState, Status};
use records::record::{StartFrom, UpgradeMode};

use super::model::{Config, Model};
use super::versions::CANNOT_RESTORE;

const OLD_SAVEPOINT: &str = "s3://first";

impl Model {
    /// Returns the apply of a file with this version and this `run.savepoint`.
    pub(crate) fn file(&self, version: &str, savepoint: Option<&str>) -> Change {
        let mut run = self.template(version);
        run.stated.savepoint_path = savepoint.map(Into::into);
        Change::Apply(self.policy.clone(), Box::new(run))
    }

    /// Returns the valid snapshot with the most state, and that state.
    pub(crate) fn newest_snapshot(&self) -> Option<(String, u64)> {
        let valid = self.flink.files.iter().filter(|(path, _)| !self.flink.tainted.contains(*path));
        valid.max_by_key(|(_, state)| **state).map(|(path, state)| (path.clone(), *state))
    }
}

fn deleted(config: Config, deletion: Change) -> Model {
    let mut model = Model::running_with(config);
    model.request(deletion).unwrap();
    model.until(|model| !model.exists());
    model.random_bits += 1;
    model
}

#[track_caller]
fn assert_needs_a_start(model: &mut Model) {
    model.flink.files.insert(OLD_SAVEPOINT.into(), 0);
    for savepoint in [None, Some(OLD_SAVEPOINT)] {
        let text = model.request(model.file("v1", savepoint)).unwrap_err().text;
        assert!(text.contains("--from-savepoint") && text.contains("--without-state"), "{text}");
    }
    let (path, state) = model.newest_snapshot().unwrap();
    model.request_from(model.file("v1", Some(OLD_SAVEPOINT)), StartFrom::Savepoint(path)).unwrap();
    model.until_status(Status::Running);
    assert_eq!(model.last_start(), ("v1", state));
    assert!(!model.request(model.file("v1", Some(OLD_SAVEPOINT))).unwrap().is_new);
}

#[test]
fn a_deleted_deployment_is_applied_again_only_with_a_start() {
    for config in [Config::default(), Config::application()] {
        for deletion in [Change::Delete, Change::ForceDelete] {
            assert_needs_a_start(&mut deleted(config, deletion));
        }
    }
}

#[tokio::test]
async fn the_last_job_of_a_deleted_deployment_is_found_by_its_name_and_names_the_state() {
    let model = deleted(Config::default(), Change::Delete);
    let keys = EarlierState::find_jobs(&model.world.kv, "app").await.unwrap();
    let job = model.world.view().get(&keys[0]).unwrap().unwrap();
    assert_eq!(job.last_state(), model.newest_snapshot().map(|(path, _)| path));
    assert!(!EarlierState::is_shown_by(&job, "ap"));
    assert!(EarlierState::find_jobs(&model.world.kv, "ap").await.unwrap().is_empty());
}

#[test]
fn a_deployment_that_a_restore_has_forgotten_is_applied_again_only_with_a_start() {
    let mut model = Model::with_config(Config::application());
    let backup = model.world.view();
    model.apply("v1");
    model.until_status(Status::Running);
    model.restore(&backup);
    model.random_bits += 1;
    assert_needs_a_start(&mut model);
}

#[test]
fn a_stateless_deployment_needs_no_start_and_leaves_no_state_on_a_session_cluster() {
    let mut model = deleted(Config::default(), Change::Delete);
    model.policy.upgrade_mode = UpgradeMode::Stateless;
    assert!(model.apply("v1").is_new);

    let mut model = deleted(Config { mode: UpgradeMode::Stateless, ..Config::default() }, Change::Delete);
    model.policy.upgrade_mode = UpgradeMode::Savepoint;
    assert!(model.apply("v1").is_new);
}

#[test]
fn a_corrected_file_does_not_replace_the_start_that_a_request_has_named() {
    let mut model = deleted(Config::application(), Change::Delete);
    let (path, state) = model.newest_snapshot().unwrap();
    model.request_from(model.file(CANNOT_RESTORE, Some(OLD_SAVEPOINT)), StartFrom::Savepoint(path)).unwrap();
    model.until(|model| model.record().failures == 1);
    let rejection = model.request(model.file("v1", Some("s3://other"))).unwrap_err();
    assert!(rejection.text.contains("--from-savepoint s3://other"), "{}", rejection.text);
    model.request(model.file("v1", None)).unwrap();
    model.until_status(Status::Running);
    assert_eq!(model.last_start(), ("v1", state));
}

#[test]
fn an_upgrade_promises_a_savepoint_only_of_a_job_that_runs() {
    let mut model = Model::new();
    model.apply("v1");
    model.until(|model| model.job().is_some());
    let starts_from = model.apply("v2").starts_from;
    assert!(starts_from.contains("is not running") && !starts_from.contains("savepoint"), "{starts_from}");
    model.until_status(Status::Running);
    assert!(model.apply("v3").starts_from.starts_with("the savepoint with which job"));
}
