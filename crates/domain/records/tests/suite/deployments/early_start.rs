//! Tests the *early start* of an upgrade: the next application's processes start while the current one still runs, and
//! only its Flink job waits for the current job to stop. Without capacity for that, the deployment runs a *check*: only a
//! JobManager, which runs main() and exits.

use records::deployments::{Change, Status};
use records::keys::{FlinkApplicationKey, JobKey};
use records::quotas;
use records::record::{Caps, Hold, Job, JobState, UpgradeMode};

use super::model::{Config, Model};
use super::versions::{MAIN_HANGS, MAIN_THROWS};

/// Returns the job that has started early, or the check, if there is one.
fn next_job(model: &Model) -> Option<Job> {
    Some(model.world.view().get(&JobKey::new(model.record().next_job()?)).unwrap()?.value)
}

fn live_jobs(model: &Model) -> usize {
    model.world.view().all::<JobKey>().unwrap().iter().filter(|(_, job)| !job.state.is_terminal()).count()
}

#[test]
fn the_old_job_stops_once_the_new_one_is_ready_and_the_new_one_starts_after_it_exits() {
    for mode in [UpgradeMode::Savepoint, UpgradeMode::LastState, UpgradeMode::Stateless] {
        let mut model = Model::running_with(Config { mode, ..Config::starting_early() });
        let (old, _) = model.job().unwrap();
        model.apply("v2");
        model.until(|model| next_job(model).is_some_and(|job| job.hold() == Some(Hold::Ready)));
        // The new job is ready, and the old one has not been asked to stop yet.
        assert!(model.job_record().snapshots.requests.is_empty() && model.flink.starts.len() == 1);
        model.until(|model| model.job().is_some_and(|(id, job)| id != old && !job.kind.holds_job_back()));
        // This key exists for as long as a process of the old application may run.
        assert!(model.world.view().get(&FlinkApplicationKey::new(&old)).unwrap().is_none());
        assert_eq!(model.job_record().spec.savepoint_path.is_none(), mode == UpgradeMode::Stateless);
        model.until_status(Status::Running);
        assert_eq!(model.last_started_version(), "v2");
        assert_eq!(model.job_record().attempt, 1);
    }
}

#[test]
fn a_generation_that_cannot_start_never_stops_the_job() {
    let mut model = Model::running_with(Config::starting_early());
    model.apply(MAIN_THROWS);
    model.until_status(Status::Running);
    assert!(model.record().failure.unwrap().ends_with("is FAILED: boom"));
    model.policy.health_timeout = "8s".parse().unwrap();
    model.apply(MAIN_HANGS);
    model.until_status(Status::Running);
    assert!(model.record().failure.unwrap().contains("was not ready"));
    model.until(|model| live_jobs(model) == 1);
    assert_eq!(model.record().desired, 1);
    assert_eq!(model.flink.starts.len(), 1);
    assert_eq!(model.job_record().state, JobState::Running);
}

#[test]
fn the_old_job_stops_first_if_early_start_is_disabled_or_lacks_capacity() {
    for lacks_capacity in [true, false] {
        let mut model = Model::running_with(Config::starting_early());
        if lacks_capacity {
            // Enough for a second JobManager, but not for its TaskManager as well.
            let caps: Caps = serde_json::from_value(serde_json::json!({ "memory": "4GiB" })).unwrap();
            model.world.must(|view| quotas::set(view, quotas::DEFAULT, caps));
        } else {
            model.policy.start_early = Some(false);
        }
        model.apply("v2");
        model.until(|model| {
            // Nothing starts early. Only a check may run, and only if capacity is what is lacking.
            if let Some(job) = next_job(model) {
                assert!(job.kind.is_check() && lacks_capacity);
            }
            model.record().status() == Status::Running
        });
        assert_eq!(model.last_started_version(), "v2");
    }
}

#[test]
fn a_second_upgrade_waits_for_the_cancelled_early_start_to_free_its_capacity() {
    let mut model = Model::running_with(Config::starting_early());
    // The quota allows the current application and one early start.
    let caps: Caps = serde_json::from_value(serde_json::json!({ "memory": "5GiB" })).unwrap();
    model.world.must(|view| quotas::set(view, quotas::DEFAULT, caps));
    model.apply(MAIN_HANGS);
    model.until(|model| next_job(model).is_some_and(|job| job.attempt == 1));
    // This version fails too. If the deployment stopped the old job instead of waiting, Flink would see a second start.
    model.apply(MAIN_THROWS);
    // Two steps of the deployment pass before the node has ended the first early start.
    for _ in 0..2 {
        model.world.commit(model.plan());
    }
    model.until_status(Status::Running);
    assert_eq!(model.flink.starts.len(), 1, "{:#?}", model.record().events);
}

#[test]
fn a_next_job_that_is_no_longer_wanted_ends() {
    // `None` stands for applying another version.
    for change in [None, Some(Change::Suspend), Some(Change::ForceDelete)] {
        let mut model = Model::running_with(Config::starting_early());
        model.apply(MAIN_HANGS);
        model.until(|model| next_job(model).is_some_and(|job| job.attempt == 1));
        match change {
            Some(change) => {
                model.request(change).unwrap();
                model.step_secs(20);
                assert_eq!(live_jobs(&model), 0);
                assert_eq!(model.flink.starts.len(), 1);
            }
            None => {
                model.apply("v3");
                model.until_status(Status::Running);
                assert_eq!(live_jobs(&model), 1);
                assert_eq!(model.flink.starts.len(), 2);
                assert_eq!(model.last_started_version(), "v3");
            }
        }
    }
}
