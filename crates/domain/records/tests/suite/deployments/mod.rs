//! Tests deployments against a model of Flink. A deployment keeps one long-lived job running, and each applied change
//! of its run is a new *generation*. `model` has the fixture, and `versions` lists the programs that misbehave.
//!
//! A job runs either on a shared session cluster, which is the model's default, or as an *application*, with a JobManager
//! of its own. A job's *owner* is the node that submits it to Flink and polls it.

mod checks;
mod clocks;
mod continuity;
mod crashes;
mod early_start;
mod first_start;
mod flink;
mod interruptions;
pub(crate) mod model;
mod owner;
mod problems;
mod pruning;
mod replacement;
mod sandbox;
mod scaling;
mod versions;
mod windows;

use kv_client::record::{from_bytes, to_bytes};
use records::deployments::{Change, Status};
use records::keys::PinKey;
use records::packages::{self, Remove};
use records::record::{Deployment, Job, JobState, UpgradeMode};

use self::model::{Model, key};
use self::versions::{CANNOT_RESTORE, KEEPS_RESTARTING};
use crate::world::assert_encodes_to;

fn verdicts(model: &Model) -> Vec<&'static str> {
    let record = model.record();
    record.generations.iter().map(|generation| record.verdict_of(generation)).collect()
}

#[test]
fn reapplying_the_same_run_writes_nothing_and_a_policy_change_restarts_nothing() {
    let mut model = Model::running();
    let revision = model.world.view().revision();
    assert!(!model.apply("v1").is_new && model.world.view().revision() == revision);
    model.policy.savepoint_keep = Some(3);
    let changed = model.apply("v1");
    assert!(!changed.is_new);
    assert_eq!(changed.differences[0].field.as_str(), "savepoint-keep");
}

#[test]
fn a_generation_that_fails_or_keeps_crashing_is_rolled_back() {
    let mut model = Model::running();
    for (version, cause) in [
        (CANNOT_RESTORE, "Cannot map"),
        (KEEPS_RESTARTING, "keeps restarting: Flink is restarting the job; last failure: it crashes"),
    ] {
        model.apply(version);
        model.until_status(Status::RollingBack);
        assert!(model.record().failure.unwrap().contains(cause));
        model.until_status(Status::Running);
        assert_eq!(model.last_start(), ("v1", model.flink.min_start_state));
    }
    assert_eq!(verdicts(&model), ["healthy", "failed", "failed"]);
}

/// The model has only one node, so this checks the job's `failed_on` list, whose nodes the placement avoids if it can.
#[test]
fn a_rollback_avoids_the_node_of_the_failed_generation() {
    let mut model = Model::running();
    for version in [CANNOT_RESTORE, KEEPS_RESTARTING] {
        model.apply(version);
        model.until_status(Status::RollingBack);
        model.until_status(Status::Running);
        assert_eq!(
            serde_json::json!(model.job_record())["failed_on"],
            serde_json::json!([model.node.me]),
            "{version}"
        );
    }
    model.apply("v2");
    // Generations 2 and 3 have failed, so `v2` is generation 4.
    model.until(|model| model.record().stable == Some(4));
    assert!(serde_json::json!(model.job_record()).get("failed_on").is_none());
}

#[test]
fn a_job_whose_savepoint_fails_keeps_running() {
    let mut model = Model::running();
    model.flink.savepoints_fail = true;
    // Each of these requests must first stop the job with a savepoint, so each one is abandoned.
    for change in [Change::Restart, Change::Suspend, Change::Delete] {
        model.request(change).unwrap();
        model.until_status(Status::Running);
        assert!(
            model.record().failure.unwrap().contains("the savepoint failed") && model.flink.starts.len() == 1
        );
    }
    model.request(Change::ForceDelete).unwrap();
    model.until(|model| model.world.view().get(&key()).unwrap().is_none());
    assert!(model.flink.live().is_empty() && model.world.view().keys::<PinKey>().unwrap().is_empty());
}

#[test]
fn the_old_job_runs_until_the_new_one_can_start() {
    let mut model = Model::running();
    let mut run = model.template("v2");
    // The secret `db` was never created, so the new job cannot start.
    run.options.secret_env.insert("DB".into(), "db".into());
    model.request(Change::Apply(model.policy.clone(), Box::new(run))).unwrap();
    model.until_status(Status::Running);
    assert!(model.record().failure.unwrap().contains("secret db does not exist"));
    assert_eq!(verdicts(&model), ["healthy", "failed"]);
    assert_eq!(model.flink.starts.len(), 1);
}

#[test]
fn a_rollback_keeps_its_package_despite_a_removal_and_many_failed_generations() {
    let mut model = Model::running();
    let removal = Remove { package: model.program.id.clone(), op: None, reason: String::new() };
    let rejection = model.world.rejection_of(|view| packages::remove(view, &removal));
    assert!(rejection.text.contains(&format!("is held by deployment {}", key().name)), "{rejection}");
    model.world.remove_despite_holders(&removal.package);
    for _ in 0..12 {
        model.apply(CANNOT_RESTORE);
        model.until_status(Status::Running);
    }
    // A deployment keeps only ten generations, but the one that it rolls back to must remain among them.
    assert_eq!(model.record().generations.len(), 10);
    assert_eq!(model.last_started_version(), "v1");
}

#[test]
fn a_stateless_upgrade_starts_empty_and_a_finished_job_is_not_restarted() {
    let mut model = Model::running();
    model.policy.upgrade_mode = UpgradeMode::Stateless;
    // Otherwise the Flink model would report a start from empty state as lost state.
    model.flink.config.mode = UpgradeMode::Stateless;
    model.apply("v2");
    model.until_status(Status::Running);
    model.flink.end(&model.job_id(), JobState::Finished);
    model.until_status(Status::Finished);
    model.step_secs(20);
    assert_eq!(model.last_start(), ("v2", 0));
    assert_eq!(model.flink.starts.len(), 2);
}

#[test]
fn the_stored_forms_are_pinned() {
    let stored = [
        include_str!("../../../testdata/deployment.json"),
        include_str!("../../../testdata/job-of-deployment.json"),
    ];
    let (record, job): (Deployment, Job) =
        (from_bytes(stored[0].as_bytes()).unwrap(), from_bytes(stored[1].as_bytes()).unwrap());
    // The stored form predates these two fields.
    let newer_fields = r#","savepoint-format":null,"restore-timeout":null"#;
    let written = String::from_utf8_lossy(&to_bytes(&record)).replace(newer_fields, "");
    let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(json(&written), json(stored[0]));
    assert_encodes_to(&job, stored[1]);
    assert_eq!(record.status(), Status::Running);
    assert_eq!(record.stable, Some(2));
    assert_eq!(job.snapshots.latest().unwrap().path.as_ref(), Some(&record.savepoints[0].path));
}

#[test]
fn newer_fields_are_pinned_and_survive_a_rewrite_by_the_first_release() {
    let stored = [
        include_str!("../../../testdata/deployment-with-events.json"),
        include_str!("../../../testdata/job-with-tracking.json"),
    ];
    let (record, job): (Deployment, Job) =
        (from_bytes(stored[0].as_bytes()).unwrap(), from_bytes(stored[1].as_bytes()).unwrap());
    assert_encodes_to(&record, stored[0]);
    assert_encodes_to(&job, stored[1]);
    assert!(job.keeps_state() && job.has_native_savepoints() && job.tracking.backend.is_some());

    // The first release drops the fields of the policy that it does not know.
    let mut rewritten: serde_json::Value = serde_json::from_str(stored[0]).unwrap();
    rewritten["policy"]
        .as_object_mut()
        .unwrap()
        .retain(|name, _| !["savepoint-format", "restore-timeout"].contains(&&**name));
    assert_eq!(from_bytes::<Deployment>(rewritten.to_string().as_bytes()).unwrap(), record);
    assert_eq!(record.generations[0].flink(), Some("1.20"));
    assert_eq!(record.events.len(), 6);
    assert_eq!(record.policy.savepoint_format, Some(records::record::SavepointFormat::Native));
}
