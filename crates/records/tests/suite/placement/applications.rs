//! Tests the placement and the life cycle of Flink applications. An application is a JobManager job plus one job for
//! each TaskManager, and they are placed together.

use std::collections::BTreeSet;

use records::applications::{self, Credential, Due, Preparation, TaskManagerRow, Tracker};
use records::history::{AttemptOutcome, timeline};
use records::jobs::{AfterFailure, Cancel, Ending, MainFailed, main_failed, request_cancel};
use records::keys::{FlinkApplicationKey, JobOwnerKey};
use records::record::{Encrypted, Exit, FlinkApplication, Job, JobState, Resources};
use records::{JobId, View};
use serde_json::{Value, json};

use super::read;
use super::site::{GIB, Site};

/// Returns a cluster with one 4 GiB node for each of these Flink versions.
pub fn with_nodes(lines: &[&str]) -> Site {
    let mut site = Site::new(2);
    for (number, line) in lines.iter().enumerate() {
        site.start(&format!("n{number}"), Resources::new(4, 4 * GIB, 4000), line);
    }
    site
}

/// Submits an application whose TaskManagers take 2 GiB each, beside the 1600 MiB of its JobManager.
pub fn submit(site: &mut Site, parallelism: u32) -> JobId {
    let id = site.submit("u", parallelism, json!({ "mode": "application", "memory": "2GiB" }));
    assert_eq!(reconcile(site), [Due::Prepare]);
    id
}

/// Takes the steps that are due, as a dispatcher of a secured cluster does, and returns them.
pub fn reconcile(site: &Site) -> Vec<Due> {
    let (due, now_ms) = (Tracker::default().due(&site.world.view()).unwrap(), site.now_ms);
    for (id, step) in &due {
        let inputs = Preparation::new(
            7,
            Some(Credential::new(Encrypted::new("k".into(), "ca".into()), "token")),
            now_ms,
        );
        match step {
            Due::Prepare => site.world.must(|view| applications::prepare(view, id, &inputs)),
            Due::Resize(_) => site.world.must(|view| applications::resize(view, id, now_ms)),
            Due::CleanUp => site.world.must(|view| applications::clean_up(view, id)),
            Due::Cancel => {
                let request = Cancel { job: id.clone(), reason: String::new(), retention: 0, now_ms };
                site.world.must(|view| request_cancel(view, &request));
            }
        }
    }
    due.into_iter().map(|(_, step)| step).collect()
}

pub fn task_managers(site: &Site, id: &JobId) -> Vec<JobId> {
    site.record(id).task_manager_jobs(id).into_iter().map(|(_, job)| job).collect()
}

#[test]
fn all_processes_are_placed_at_once_and_spread() {
    let mut site = with_nodes(&["2.3"; 3]);
    let id = submit(&mut site, 2);
    let started = site.tick();
    assert_eq!(BTreeSet::from_iter(&started), task_managers(&site, &id).iter().chain([&id]).collect());
    assert_eq!(started.iter().map(|job| site.owner(job)).collect::<BTreeSet<_>>().len(), 3);
}

#[tokio::test]
async fn campaign_an_application_has_up_to_200_task_managers() {
    let mut site = with_nodes(&[]);
    (0..10).for_each(|number| site.start(&format!("n{number}"), Resources::new(20, 48 * GIB, 4000), "2.3"));
    let count = testkit::campaign_size(20, 200);
    let id = submit(&mut site, count);
    let mut started = site.tick().len();
    while !reconcile(&site).is_empty() {}
    started += site.tick().len();
    let (job, all) = (site.record(&id), task_managers(&site, &id));
    assert_eq!((started, all.len()), (count as usize + 1, count as usize));
    // At full size, these are more keys than a flat transaction can read.
    let view = View::load(&site.world.kv, TaskManagerRow::scope(&id, &job)).await.unwrap();
    assert_eq!(TaskManagerRow::all(&view, &id, &job).len(), all.len());
    let rejection = applications::size(&Default::default(), 201, &job.options()).unwrap_err();
    assert!(rejection.text.contains("the limit is 200"), "{rejection}");
}

#[test]
fn only_empty_task_managers_leave_an_application_that_has_shrunk() {
    let mut site = with_nodes(&["2.3"; 3]);
    let id = submit(&mut site, 4);
    site.tick();
    let epoch = site.world.view().created_at(&JobOwnerKey::new(&id)).unwrap().unwrap();
    for (empty, left) in [(&[][..], &[1, 2, 3, 4][..]), (&[2], &[1, 3, 4]), (&[1, 3], &[1, 4])] {
        site.world.must(|view| records::scaling::release(view, &id, epoch, 2, empty));
        assert_eq!(reconcile(&site).len(), empty.len().min(1));
        assert_eq!(site.record(&id).application().unwrap().task_managers, left);
    }
}

#[test]
fn no_process_starts_until_all_fit_and_later_jobs_do_not_overtake() {
    let mut site = with_nodes(&["2.3"; 2]);
    let other = site.submit("u", 1, json!({ "memory": "3GiB" }));
    site.tick();
    let id = submit(&mut site, 3);
    site.submit("u", 1, json!({ "memory": "3GiB" }));
    site.assert_waits(&id, "the nodes are busy: the application needs a JobManager with");
    site.finish(&other);
    assert_eq!(site.tick().len(), 4);
    assert!(site.owner(&id).is_some());
}

#[test]
fn an_application_that_can_never_fit_reports_why_and_blocks_no_other_job() {
    let mut site = with_nodes(&["2.3"; 2]);
    let id = submit(&mut site, 4);
    site.assert_waits(&id, "the nodes are too small");
    let other = site.submit("u", 1, json!({ "memory": "4GiB" }));
    assert_eq!(site.tick(), [other]);
}

#[test]
fn all_processes_get_the_same_flink_version() {
    let mut site = with_nodes(&["1.20", "2.3", "1.20", "2.3"]);
    let id = submit(&mut site, 2);
    let (started, version) = (site.tick(), site.record(&id).application().unwrap().version.unwrap());
    let nodes = if version == "1.20" { ["n0", "n2"] } else { ["n1", "n3"] };
    assert!(started.len() == 3 && started.iter().all(|job| nodes.contains(&&*site.owner(job).unwrap())));
}

#[test]
fn a_quota_counts_all_processes() {
    let mut site = with_nodes(&["2.3"; 3]);
    site.set_quota("u", json!({ "memory": "5GiB" }));
    let id = submit(&mut site, 2);
    site.assert_waits(&id, "quota");
}

#[test]
fn an_ended_task_manager_is_replaced_and_nothing_outlives_the_application() {
    let mut site = with_nodes(&["2.3"; 2]);
    let id = submit(&mut site, 1);
    site.tick();
    site.finish(&task_managers(&site, &id)[0]);
    assert_eq!(reconcile(&site), [Due::Resize(vec![1])]);
    assert_eq!(site.tick(), task_managers(&site, &id));
    site.finish(&id);
    assert_eq!([reconcile(&site), reconcile(&site)], [vec![Due::Cancel], vec![]]);
    site.finish(&task_managers(&site, &id)[0]);
    assert_eq!(reconcile(&site), [Due::CleanUp]);
    let view = site.world.view();
    for prefix in ["/flink-", "/job-application/", "/run-secret/"] {
        assert_eq!(view.snapshot().scan(prefix.as_bytes()).count(), 0, "{prefix}");
    }
}

/// Reports that a JobManager or TaskManager was killed by signal 9. `created` is true if it had started its job.
pub fn kill_process(site: &Site, id: &JobId, class: &str, created: bool) -> AfterFailure {
    let epoch = site.world.view().get(&JobOwnerKey::new(id)).unwrap().unwrap().create_revision;
    let exit = Exit { signal: Some(9), class: Some(class.into()), ..Exit::default() };
    let ending = Ending { state: JobState::Failed, exit, created, retention: 0, now_ms: site.now_ms };
    site.world
        .must(|view| main_failed(view, id, epoch, &MainFailed { ending: ending.clone(), ran_ms: 0, dice: 0 }))
}

#[test]
fn a_standby_is_on_another_node_and_counts_against_the_quota() {
    let mut site = with_nodes(&["2.3"; 3]);
    site.set_quota("u", json!({ "memory": "5GiB" }));
    let id = site.submit("u", 1, json!({ "mode": "application", "memory": "2GiB", "standby": 1 }));
    reconcile(&site);
    site.assert_waits(&id, "quota");
    site.set_quota("u", json!({ "memory": "6GiB" }));
    site.tick();
    let nodes: BTreeSet<_> = task_managers(&site, &id).iter().map(|job| site.owner(job).unwrap()).collect();
    assert_eq!((nodes.len(), reconcile(&site)), (2, vec![]));
}

#[test]
fn a_dead_task_manager_is_reported_and_returns_to_its_node_until_it_keeps_failing() {
    let mut site = with_nodes(&["2.3"; 6]);
    let id = submit(&mut site, 2);
    site.tick();
    let [own, sibling] = &task_managers(&site, &id)[..] else { panic!() };
    let reports =
        |site: &Site| site.world.view().snapshot().scan(format!("/flink-ha/{id}/dead/").as_bytes()).count();
    let first = site.owner(own);
    assert_eq!(reports(&site), 0);
    for failures in 1..=4 {
        kill_process(&site, own, "KILLED", true);
        assert!((0..60).any(|_| site.tick().contains(own)));
        assert_eq!(
            (site.owner(own) == first, reports(&site)),
            (failures <= 3, 1),
            "after {failures} failures"
        );
        assert_ne!(site.owner(own), site.owner(sibling));
    }
}

#[test]
fn a_job_manager_that_never_starts_its_job_is_replaced_ten_times() {
    let mut site = with_nodes(&["2.3"; 2]);
    let id = submit(&mut site, 1);
    for failures in 0..=10 {
        assert!((0..60).any(|_| site.tick().contains(&id)), "after {failures} failures");
        let record = site.record(&id);
        assert_eq!(
            (record.failures, record.state, record.is_created()),
            (failures, JobState::Initializing, false)
        );
        let class = ["KILLED", "UNRESPONSIVE"][failures as usize % 2];
        let after = kill_process(&site, &id, class, false);
        assert_eq!(after == AfterFailure::Over(JobState::Failed), failures == 10);
    }
}

#[test]
fn a_crash_of_the_job_manager_is_a_failed_attempt() {
    let mut site = with_nodes(&["2.3"; 2]);
    let id = submit(&mut site, 1);
    site.tick();
    kill_process(&site, &id, "MAIN_FAILED", true);
    let record = site.record(&id);
    assert!(
        record
            .waiting
            .as_ref()
            .unwrap()
            .starts_with("the JobManager was killed by signal 9: restart 1 of 10")
    );
    assert_eq!(
        timeline(&site.world.view(), &id).unwrap().unwrap().attempts[0].outcome,
        AttemptOutcome::Failed
    );
}

#[test]
fn a_ui_ticket_is_valid_for_one_application_until_it_expires() {
    let mut site = with_nodes(&[]);
    let key = FlinkApplicationKey { job: submit(&mut site, 1) };
    let record = site.world.view().get(&key).unwrap().unwrap().value;
    let (ticket, mut other) = (record.ticket(100), record.clone());
    other.ui_key.push('x');
    assert!(record.accepts(&ticket, 99));
    assert!(
        !record.accepts(&ticket, 100)
            && !record.accepts(&format!("1{ticket}"), 99)
            && !other.accepts(&ticket, 99)
    );
}

#[test]
fn stored_application_records_round_trip() {
    let stored: Value =
        serde_json::from_str(include_str!("../../../testdata/flink-application.json")).unwrap();
    let (job, task_manager) = (read::<Job>(&stored["job"]), read::<Job>(&stored["task-manager"]));
    let (application, own) = (job.application().unwrap(), task_manager.task_manager().unwrap());
    assert_eq!((application.task_managers, application.version), (vec![own.number], Some(own.version)));
    assert_eq!(job.task_manager_jobs(&own.application)[0].1.as_str(), stored["task-manager-id"]);
    assert!(job.options().is_application() && job.secret_names() == task_manager.secret_names());
    assert_eq!(read::<FlinkApplication>(&stored["flink-application"]).ui_key.len(), 32);
}
