//! Tests that a bad generation does not stop a healthy job, however often it is applied.
//!
//! If the cluster has no capacity to start the new generation early, the deployment runs a *check*: a JobManager that
//! runs main() but starts no job.

use kv_client::record::{from_bytes, to_bytes};
use records::deployments::{Change, Status};
use records::keys::JobKey;
use records::quotas;
use records::record::{Caps, Deployment, GenerationVerdict, Job, JobState, UpgradeMode};

use super::model::{Config, Model};
use super::versions::{FITS_NO_NODE, MAIN_HANGS, MAIN_THROWS, NEEDS_NINE_SLOTS, NEEDS_SAVEPOINT};
use crate::world::assert_encodes_to;

/// Returns a running deployment whose quota leaves capacity for only one more JobManager. The model starts no
/// TaskManagers, so the job uses 1600 MiB. A check adds 1600 MiB, and an early start would add 3328 MiB.
fn on_a_full_cluster() -> Model {
    let mut model = Model::running_with(Config::starting_early());
    let caps: Caps = serde_json::from_value(serde_json::json!({ "memory": "4GiB" })).unwrap();
    model.world.must(|view| quotas::set(view, quotas::DEFAULT, caps));
    model.policy.health_timeout = "30s".parse().unwrap();
    model
}

/// Steps until the deployment has admitted its next job, and returns that job.
fn until_check(model: &mut Model) -> Job {
    model.until(|model| model.record().next_job().is_some());
    model.world.view().get(&JobKey::new(model.record().next_job().unwrap())).unwrap().unwrap().value
}

#[test]
fn a_check_fails_a_generation_before_the_job_stops() {
    let mut model = on_a_full_cluster();
    for (version, cause) in [
        (NEEDS_NINE_SLOTS, "needs 9 slots, and its run has a parallelism of 1"),
        (MAIN_THROWS, "boom"),
        (MAIN_HANGS, "was not ready"),
    ] {
        model.apply(version);
        let check = until_check(&mut model);
        assert!(check.kind.is_check());
        // The check compares the program with a snapshot of the job that is still running.
        assert!(check.state_check.as_ref().is_some_and(|state| state.path.is_some() && !state.is_final));
        model.until_status(Status::Running);
        let failure = model.record().failure.unwrap();
        assert!(failure.contains(cause), "{failure}");
    }
    assert_eq!(model.flink.starts.len(), 1);
}

#[test]
fn an_early_start_that_loses_its_capacity_is_followed_by_a_check() {
    let mut model = Model::running_with(Config::starting_early());
    model.apply(MAIN_THROWS);
    // Only the deployment takes steps, so the early start is never placed, as on a full cluster. The first step admits
    // it, and the second cancels it, because it was not placed within 10 s.
    for _ in 0..2 {
        model.world.commit(model.plan()).unwrap();
        model.flink.now_ms += 11_000;
    }
    assert!(until_check(&mut model).kind.is_check());
    model.until_status(Status::Running);
    assert_eq!(model.flink.starts.len(), 1);
}

#[test]
fn reapplying_the_running_spec_cancels_a_pending_upgrade() {
    let mut model = on_a_full_cluster();
    for version in [FITS_NO_NODE, MAIN_HANGS] {
        model.apply(version);
        model.run_secs(5);
        let changed = model.apply("v1");
        assert_eq!(changed.generation, 1);
        assert!(!changed.is_new);
        // Twice the `health-timeout`, so an upgrade that was still pending would have failed.
        model.run_secs(60);
        assert_eq!(model.record().status(), Status::Running);
        assert_eq!(model.record().next_job(), None);
        assert_eq!(model.flink.starts.len(), 1);
    }
}

#[test]
fn a_job_is_not_cancelled_for_a_checkpoint_that_its_successor_cannot_read() {
    for mut model in [Model::running_with(Config::starting_early()), on_a_full_cluster()] {
        model.policy.upgrade_mode = UpgradeMode::LastState;
        // The second number counts all savepoints so far. Only the second upgrade takes one.
        for (version, savepoints) in [("v2", 0), (NEEDS_SAVEPOINT, 1), ("v3", 1)] {
            model.apply(version);
            model.until_status(Status::Running);
            assert_eq!(model.record().failure, None, "{version}");
            assert_eq!(model.record().savepoints.len(), savepoints, "{version}");
        }
    }
}

#[test]
fn a_check_never_becomes_the_job() {
    let mut model = on_a_full_cluster();
    model.apply(MAIN_HANGS);
    until_check(&mut model);
    let (first, _) = model.job().unwrap();
    // The running job fails while the check still hangs in main(), so the deployment needs a new job.
    model.flink.end(&first, JobState::Failed);
    model.until(|model| model.job().is_some_and(|(id, _)| id != first));
    assert!(!model.job_record().kind.is_check());
}

#[test]
fn a_failed_spec_is_retried_only_on_request() {
    let mut model = on_a_full_cluster();
    model.retries = Some(false);
    model.apply(MAIN_THROWS);
    model.until_status(Status::Running);
    // A restart adds a generation, so the failed one (2) is no longer the newest.
    model.request(Change::Restart).unwrap();
    model.until_status(Status::Running);
    let before = model.record();
    let again = model.apply(MAIN_THROWS);
    assert!(again.earlier_failure.unwrap().ends_with("boom"));
    assert!(!again.is_new);
    assert_eq!(again.generation, 2);
    assert_eq!(model.record(), before);

    model.policy.health_timeout = "31s".parse().unwrap();
    assert!(model.apply(MAIN_THROWS).is_new, "a changed setting makes it a different spec");
    model.until_status(Status::Running);
    assert!(!model.apply(MAIN_THROWS).is_new);
    model.retries = Some(true);
    assert!(model.apply(MAIN_THROWS).is_new);
}

#[test]
fn a_resumed_or_retried_generation_gets_a_new_verdict() {
    let mut model = Model::with_config(Config::application());
    model.apply(FITS_NO_NODE);
    model.until(|model| matches!(model.record().generations[0].verdict, GenerationVerdict::Failed(_)));
    assert!(
        model
            .apply(FITS_NO_NODE)
            .warnings
            .iter()
            .any(|warning| warning.starts_with("generation 1 has failed"))
    );
    model.request(Change::Suspend).unwrap();
    model.step();
    model.request(Change::Resume).unwrap();
    model.run_secs(10);
    assert_eq!(model.record().generations[0].verdict, GenerationVerdict::Pending);

    model.until(|model| matches!(model.record().generations[0].verdict, GenerationVerdict::Failed(_)));
    model.retries = Some(true);
    model.apply(FITS_NO_NODE);
    assert_eq!(model.record().generations[0].verdict, GenerationVerdict::Pending);
}

#[test]
fn the_stored_forms_of_a_check_are_pinned() {
    let stored = [
        include_str!("../../../testdata/deployment-with-check.json"),
        include_str!("../../../testdata/job-with-check.json"),
    ];
    let record: Deployment = from_bytes(stored[0].as_bytes()).unwrap();
    let job: Job = from_bytes(stored[1].as_bytes()).unwrap();
    assert_encodes_to(&record, stored[0]);
    assert_encodes_to(&job, stored[1]);
    assert!(job.kind.is_check() && job.state_check.as_ref().unwrap().writer_dir.is_some());
}

/// Up to release 0.3.0 a deployment had the rights of the user who applied it. A *migrated* one has its owner's rights.
#[test]
fn the_stored_form_of_a_migrated_deployment_is_pinned() {
    let stored = include_bytes!("../../../testdata/deployment-with-owner-rights.json");
    let record: Deployment = from_bytes(stored).unwrap();
    let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
    assert_eq!(json(&to_bytes(&record)), json(stored));
    assert!(
        serde_json::json!(record).get("kept_packages").is_some()
            && record.generations[0].run.jar_content.is_some()
    );
}
