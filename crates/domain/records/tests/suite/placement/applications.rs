//! Tests the placement and the life cycle of Flink applications. An application is a JobManager job plus one job for
//! each TaskManager, and they are placed together.

use std::collections::BTreeSet;

use records::applications::{self, Credential, Due, Preparation, TaskManagerRow, Tracker};
use records::history::{AttemptOutcome, timeline};
use records::jobs::{AfterFailure, Cancel, Ending, MainFailed, main_failed, request_cancel};
use records::keys::{FlinkApplicationKey, JobOwnerKey};
use records::record::{Encrypted, Exit, FlinkApplication, Job, JobState, Usage};
use records::{JobId, View};
use serde_json::{Value, json};

use super::cluster::{Capacity, Cluster, KNOWN_KEY, Slots};
use super::read;
use crate::world::{Created, JITTER_SEED};

/// Returns a cluster with one 4 GiB node for each of these Flink versions.
pub(crate) fn with_flink_nodes(versions: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_dispatchers(2);
    for (number, version) in versions.iter().enumerate() {
        cluster.start_with_flink(&format!("n{number}"), Capacity { slots: 4, gib: 4, cpus: 4 }, version);
    }
    cluster
}

/// Submits an application with one 2 GiB TaskManager for each slot. Its JobManager takes 1600 MiB.
pub(crate) fn submit_application(cluster: &mut Cluster, slots: Slots) -> JobId {
    let id = cluster.submit("u", slots, json!({ "mode": "application", "memory": "2GiB" }));
    assert_eq!(reconcile(cluster), [Due::Prepare]);
    id
}

/// Takes the steps that are due, as a dispatcher of a secured cluster does, and returns them.
pub(crate) fn reconcile(cluster: &Cluster) -> Vec<Due> {
    let (due, now_ms) = (Tracker::default().due(&cluster.world.view()).unwrap(), cluster.now_ms);
    for (id, step) in &due {
        let ui_key = 7;
        let credential = Credential::new(
            Encrypted { key_id: KNOWN_KEY.into(), ciphertext: "ca".into(), extra: Default::default() },
            "token",
        );
        let inputs = Preparation::new(ui_key, Some(credential), now_ms);
        match step {
            Due::Prepare => cluster.world.must(|view| applications::prepare(view, id, &inputs)),
            Due::Resize(_) => cluster.world.must(|view| applications::resize(view, id, now_ms)),
            Due::CleanUp => cluster.world.must(|view| applications::clean_up(view, id)),
            Due::Cancel => {
                let request = Cancel { job: id.clone(), reason: String::new(), retention: 0, now_ms };
                cluster.world.must(|view| request_cancel(view, &request));
            }
        }
    }
    due.into_iter().map(|(_, step)| step).collect()
}

pub(crate) fn task_managers(cluster: &Cluster, id: &JobId) -> Vec<JobId> {
    cluster.record(id).task_manager_jobs(id).into_iter().map(|(_, job)| job).collect()
}

#[test]
fn all_processes_are_placed_at_once_and_spread() {
    let mut cluster = with_flink_nodes(&["2.3"; 3]);
    let id = submit_application(&mut cluster, Slots(2));
    let started = cluster.tick();
    assert_eq!(BTreeSet::from_iter(&started), task_managers(&cluster, &id).iter().chain([&id]).collect());
    assert_eq!(started.iter().map(|job| cluster.owner(job)).collect::<BTreeSet<_>>().len(), 3);
}

#[tokio::test]
async fn campaign_an_application_has_up_to_200_task_managers() {
    let mut cluster = with_flink_nodes(&[]);
    for number in 0..10 {
        cluster.start_with_flink(&format!("n{number}"), Capacity { slots: 20, gib: 48, cpus: 4 }, "2.3");
    }
    let count = testkit::campaign_size(20, 200);
    let id = submit_application(&mut cluster, Slots(count));
    let mut started = cluster.tick().len();
    // One transaction creates at most 30 TaskManagers, so a large application needs further steps.
    while !reconcile(&cluster).is_empty() {}
    started += cluster.tick().len();
    let (job, all) = (cluster.record(&id), task_managers(&cluster, &id));
    assert_eq!(started, count as usize + 1);
    assert_eq!(all.len(), count as usize);
    // At full size, these are more keys than a flat transaction can read.
    let view = View::load(&cluster.world.kv, TaskManagerRow::scope(&id, &job)).await.unwrap();
    assert_eq!(TaskManagerRow::all(&view, &id, &job).len(), all.len());
    let rejection = applications::size(&Default::default(), 201, &job.options).unwrap_err();
    assert!(rejection.text.contains("the limit is 200"), "{rejection}");
}

#[test]
fn only_empty_task_managers_leave_an_application_that_has_shrunk() {
    let mut cluster = with_flink_nodes(&["2.3"; 3]);
    let id = submit_application(&mut cluster, Slots(4));
    cluster.tick();
    let epoch = cluster.world.view().created_at(&JobOwnerKey::new(&id)).unwrap().unwrap();
    let needed_slots = 2;
    // Each case has the numbers of the empty TaskManagers, and of those that remain afterwards. The cases build on each
    // other: in the last one only one TaskManager is surplus, and the one with the higher number leaves.
    for (empty, left) in [(&[][..], &[1, 2, 3, 4][..]), (&[2], &[1, 3, 4]), (&[1, 3], &[1, 4])] {
        cluster.world.must(|view| records::scaling::release(view, &id, epoch, needed_slots, empty));
        let expected_steps = if empty.is_empty() { 0 } else { 1 };
        assert_eq!(reconcile(&cluster).len(), expected_steps);
        assert_eq!(cluster.record(&id).application().unwrap().task_managers, left);
    }
}

#[test]
fn no_process_starts_until_all_fit_and_later_jobs_do_not_overtake() {
    let mut cluster = with_flink_nodes(&["2.3"; 2]);
    let other = cluster.submit("u", Slots(1), json!({ "memory": "3GiB" }));
    cluster.tick();
    // The application needs almost all of the 8 GiB, so it must wait for `other`. The job after it would fit on the
    // empty node.
    let id = submit_application(&mut cluster, Slots(3));
    cluster.submit("u", Slots(1), json!({ "memory": "3GiB" }));
    cluster.assert_waits(&id, "the nodes are busy: the application needs a JobManager with");
    cluster.finish(&other);
    assert_eq!(cluster.tick().len(), 4, "the JobManager and three TaskManagers start");
    assert!(cluster.owner(&id).is_some());
}

#[test]
fn an_application_that_can_never_fit_reports_why_and_blocks_no_other_job() {
    let mut cluster = with_flink_nodes(&["2.3"; 2]);
    // The four TaskManagers alone would fill both nodes, which leaves no memory for the JobManager.
    let id = submit_application(&mut cluster, Slots(4));
    cluster.assert_waits(&id, "the nodes are too small");
    let other = cluster.submit("u", Slots(1), json!({ "memory": "4GiB" }));
    assert_eq!(cluster.tick(), [other]);
}

#[test]
fn all_processes_get_the_same_flink_version() {
    let mut cluster = with_flink_nodes(&["1.20", "2.3", "1.20", "2.3"]);
    let id = submit_application(&mut cluster, Slots(2));
    let (started, version) =
        (cluster.tick(), cluster.record(&id).application().unwrap().version.clone().unwrap());
    let nodes = if version == "1.20" { ["n0", "n2"] } else { ["n1", "n3"] };
    assert_eq!(started.len(), 3);
    assert!(started.iter().all(|job| nodes.contains(&cluster.owner(job).unwrap().as_str())));
}

#[test]
fn a_quota_counts_all_processes() {
    let mut cluster = with_flink_nodes(&["2.3"; 3]);
    // The two TaskManagers (4 GiB) would fit into the quota, but not together with the JobManager (1600 MiB).
    cluster.set_quota("u", json!({ "memory": "5GiB" }));
    let id = submit_application(&mut cluster, Slots(2));
    cluster.assert_waits(&id, "quota");
}

#[test]
fn an_ended_task_manager_is_replaced_and_nothing_outlives_the_application() {
    let mut cluster = with_flink_nodes(&["2.3"; 2]);
    let id = submit_application(&mut cluster, Slots(1));
    cluster.tick();
    cluster.finish(&task_managers(&cluster, &id)[0]);
    // The 1 is the number of the TaskManager that the application had so far.
    assert_eq!(reconcile(&cluster), [Due::Resize(vec![1])]);
    assert_eq!(cluster.tick(), task_managers(&cluster, &id));
    cluster.finish(&id);
    assert_eq!(reconcile(&cluster), [Due::Cancel]);
    assert_eq!(reconcile(&cluster), [], "the cleanup waits until the TaskManager has ended");
    cluster.finish(&task_managers(&cluster, &id)[0]);
    assert_eq!(reconcile(&cluster), [Due::CleanUp]);
    let view = cluster.world.view();
    for prefix in ["/flink-", "/job-application/", "/run-secret/"] {
        assert_eq!(view.snapshot().scan(prefix.as_bytes()).count(), 0, "{prefix}");
    }
}

/// Reports that a JobManager or TaskManager was killed after it had started its job.
pub(crate) fn kill_process(cluster: &Cluster, id: &JobId) {
    report_signal_9(cluster, id, "KILLED", Created::Yes);
}

/// Reports that a JobManager or TaskManager has exited by signal 9, with this exit class.
fn report_signal_9(cluster: &Cluster, id: &JobId, class: &str, created: Created) -> AfterFailure {
    let created = created == Created::Yes;
    let epoch = cluster.world.view().get(&JobOwnerKey::new(id)).unwrap().unwrap().create_revision;
    let exit = Exit { signal: Some(9), class: Some(class.into()), ..Exit::default() };
    let ending = Ending { state: JobState::Failed, exit, created, retention: 0, now_ms: cluster.now_ms };
    cluster.world.must(|view| {
        main_failed(
            view,
            id,
            epoch,
            &MainFailed { ending: ending.clone(), ran_ms: 0, dice: JITTER_SEED },
            Usage::default(),
        )
    })
}

#[test]
fn a_standby_is_on_another_node_and_counts_against_the_quota() {
    let mut cluster = with_flink_nodes(&["2.3"; 3]);
    // The JobManager (1600 MiB) and one TaskManager (2 GiB) fit into the quota. A standby TaskManager exceeds it.
    cluster.set_quota("u", json!({ "memory": "5GiB" }));
    let id = cluster.submit("u", Slots(1), json!({ "mode": "application", "memory": "2GiB", "standby": 1 }));
    reconcile(&cluster);
    cluster.assert_waits(&id, "quota");
    cluster.set_quota("u", json!({ "memory": "6GiB" }));
    cluster.tick();
    let nodes: BTreeSet<_> =
        task_managers(&cluster, &id).iter().map(|job| cluster.owner(job).unwrap()).collect();
    assert_eq!(nodes.len(), 2);
    assert!(reconcile(&cluster).is_empty());
}

#[test]
fn a_dead_task_manager_is_reported_and_returns_to_its_node_until_it_keeps_failing() {
    let mut cluster = with_flink_nodes(&["2.3"; 6]);
    let id = submit_application(&mut cluster, Slots(2));
    cluster.tick();
    let [failing, sibling] = &task_managers(&cluster, &id)[..] else { panic!() };
    // Counts the keys that tell the JobManager that a TaskManager's process has ended.
    let reports = |cluster: &Cluster| {
        cluster.world.view().snapshot().scan(format!("/flink-ha/{id}/dead/").as_bytes()).count()
    };
    let first = cluster.owner(failing);
    assert_eq!(reports(&cluster), 0);
    for failures in 1..=4 {
        kill_process(&cluster, failing);
        assert!(cluster.starts_within_a_minute(failing));
        assert_eq!(
            cluster.owner(failing) == first,
            failures <= 3,
            "it returns to its first node three times; failure {failures}"
        );
        assert_eq!(reports(&cluster), 1, "after {failures} failures");
        assert_ne!(cluster.owner(failing), cluster.owner(sibling));
    }
}

#[test]
fn a_job_manager_that_never_starts_its_job_is_replaced_ten_times() {
    let mut cluster = with_flink_nodes(&["2.3"; 2]);
    let id = submit_application(&mut cluster, Slots(1));
    for failures in 0..=10 {
        assert!(cluster.starts_within_a_minute(&id), "after {failures} failures");
        let record = cluster.record(&id);
        assert_eq!(record.failures, failures);
        assert_eq!(record.state, JobState::Initializing);
        assert!(!record.is_created());
        let class = ["KILLED", "UNRESPONSIVE"][failures as usize % 2];
        let after = report_signal_9(&cluster, &id, class, Created::No);
        assert_eq!(after == AfterFailure::Over(JobState::Failed), failures == 10);
    }
}

#[test]
fn a_crash_of_the_job_manager_is_a_failed_attempt() {
    let mut cluster = with_flink_nodes(&["2.3"; 2]);
    let id = submit_application(&mut cluster, Slots(1));
    cluster.tick();
    report_signal_9(&cluster, &id, "MAIN_FAILED", Created::Yes);
    let record = cluster.record(&id);
    assert!(
        record
            .waiting
            .as_ref()
            .unwrap()
            .starts_with("the JobManager was killed by signal 9: restart 1 of 10")
    );
    assert_eq!(
        timeline(&cluster.world.view(), &id).unwrap().unwrap().attempts[0].outcome,
        AttemptOutcome::Failed
    );
}

#[test]
fn a_ui_ticket_is_valid_for_one_application_until_it_expires() {
    let mut cluster = with_flink_nodes(&[]);
    let key = FlinkApplicationKey { job: submit_application(&mut cluster, Slots(1)) };
    let record = cluster.world.view().get(&key).unwrap().unwrap().value;
    let expiry_ms = 100;
    let ticket = record.ticket(expiry_ms);
    let mut other_application = record.clone();
    other_application.ui_key.push('x');
    assert!(record.accepts(&ticket, expiry_ms - 1));
    assert!(!record.accepts(&ticket, expiry_ms));
    // A ticket starts with its expiry time, so a further digit forges a later one.
    assert!(!record.accepts(&format!("1{ticket}"), expiry_ms - 1));
    assert!(!other_application.accepts(&ticket, expiry_ms - 1));
}

#[test]
fn stored_application_records_round_trip() {
    let stored: Value =
        serde_json::from_str(include_str!("../../../testdata/flink-application.json")).unwrap();
    let (job, task_manager) = (read::<Job>(&stored["job"]), read::<Job>(&stored["task-manager"]));
    let (application, own) = (job.application().unwrap(), task_manager.task_manager().unwrap());
    assert_eq!(application.task_managers, [own.number]);
    assert_eq!(application.version.as_ref(), Some(&own.version));
    let (_, task_manager_id) = job.task_manager_jobs(&own.application).remove(0);
    assert_eq!(task_manager_id.as_str(), stored["task-manager-id"]);
    assert!(job.options.is_application() && job.secret_names() == task_manager.secret_names());
    assert_eq!(read::<FlinkApplication>(&stored["flink-application"]).ui_key.len(), 32);
}
