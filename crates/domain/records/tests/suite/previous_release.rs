//! Tests each entry of "To delete in the next release" in CONTRIBUTING.md from both sides: this release writes what 0.7.0
//! needs, and does not need it itself. Also tests that it no longer writes what only 0.6.0 needed.

use kv_client::record::{from_bytes, to_bytes};
use kv_client::{Record, TypedKey as _};
use kv_types::{Op, Txn};
use records::keys::JobKey;
use records::record::{Deployment, Job, Node, Role, Schedule, WaitCause, WaitReason};
use serde_json::{Value, json};

use crate::placement::cluster::{Capacity, Cluster, Slots};
use crate::world::node;

const WAITING_JOB: &str = include_str!("../../testdata/job-with-wait-cause.json");
const SCHEDULE: &str = include_str!("../../testdata/schedule-with-ledger.json");

fn decode<T: Record>(stored: &Value) -> T {
    from_bytes(stored.to_string().as_bytes()).unwrap()
}

fn encode(record: &impl Record) -> Value {
    serde_json::from_slice(&to_bytes(record)).unwrap()
}

fn parse(stored: &str) -> Value {
    serde_json::from_str(stored).unwrap()
}

#[test]
fn a_wait_cause_is_stored_with_the_digest_of_its_text() {
    let stored = parse(WAITING_JOB);
    let mut job: Job = decode(&stored);
    job.waiting = Some(WaitReason::from_stored_text("needs 8 slots, largest node has 4"));
    assert_eq!(encode(&job)["wait_cause"], stored["wait_cause"]);
    assert!(stored["wait_cause"]["text_digest"].is_u64());
}

#[test]
fn a_wait_cause_without_a_digest_counts() {
    let mut stored = parse(WAITING_JOB);
    stored["waiting"] = json!("a text that no release classifies");
    stored["wait_cause"] = json!({ "kind": "restore" });
    assert_eq!(decode::<Job>(&stored).wait_cause(), Some(WaitCause::Restore));
}

#[test]
fn a_scheduler_stores_the_old_wording_and_keeps_the_wording_for_users() {
    let mut cluster = Cluster::with_dispatchers(1);
    cluster.start_in_zone("n", Capacity { slots: 4, gib: 64, cpus: 64 }, "a");
    let id = cluster.submit("u", Slots(8), json!({}));
    cluster.assert_waits(&id, "needs 8 slots");
    let job = cluster.record(&id);
    assert_eq!(job.waiting.as_deref(), Some("needs 8 slots, largest node has 4"));

    let shown = "no node can fit the job: it needs 8 slots, largest node has 4";
    let mut stored = encode(&job);
    stored["waiting"] = json!(shown);
    stored["wait_cause"] = json!({ "kind": "too-few-slots" });
    let put = Op::put(JobKey::new(&id).encode(), stored.to_string());
    cluster.world.kv.apply_txn(&Txn { success: vec![put], ..Txn::default() }).unwrap();

    assert!(!cluster.starts_within_a_minute(&id));
    let reason = cluster.record(&id).waiting.unwrap();
    assert_eq!(&*reason, shown);
    assert_eq!(reason.message(), shown);
}

#[test]
fn a_registration_has_the_retired_names_that_the_previous_release_checks() {
    for (roles, names) in [
        (&[Role::Dispatcher][..], json!(["ledgers"])),
        (&[Role::Jobmaster], json!(["earlier-state", "package-classes"])),
        (&[Role::Dispatcher, Role::Jobmaster], json!(["earlier-state", "ledgers", "package-classes"])),
    ] {
        let mut record = node(roles, 0, "boot");
        record.advertise_retired();
        let stored = encode(&record);
        assert_eq!(stored["capabilities"], names);

        // No check of this release can see them, but a rewrite keeps them.
        let record: Node = decode(&stored);
        assert!(record.capabilities.is_empty());
        assert_eq!(encode(&record), stored);
    }
}

#[test]
fn a_stored_job_of_a_packages_class_requires_nothing() {
    let stored = parse(include_str!("../../testdata/job-of-package-class.json"));
    assert!(stored["requires"].as_array().unwrap().contains(&json!("package-classes")));
    let required = decode::<Job>(&stored).requirements();
    assert!(required.names().all(|name| name != "package-classes"), "{required}");
}

#[test]
fn a_ledger_is_stored_with_the_digest_that_the_previous_release_computes() {
    let stored = parse(SCHEDULE);
    let mut without_ledger = stored.clone();
    without_ledger.as_object_mut().unwrap().remove("ledger");
    let written = encode(&decode::<Schedule>(&without_ledger));
    assert_eq!(written["ledger"]["history_digest"], stored["ledger"]["history_digest"]);
}

#[test]
fn a_history_is_imported_into_an_outdated_ledger_but_not_into_one_without_a_digest() {
    let spans = |stored: &Value| encode(&decode::<Schedule>(stored))["ledger"]["eras"][0]["spans"].clone();
    let mut stored = parse(SCHEDULE);
    let before = spans(&stored);

    // After a rollback, release 0.6.0 has recorded the end of a run only in the history.
    stored["history"][1]["outcome"] = json!("finished");
    assert!(spans(&stored).to_string().contains("finished"), "{}", spans(&stored));

    stored["ledger"].as_object_mut().unwrap().remove("history_digest").unwrap();
    assert_eq!(spans(&stored), before);
}

#[test]
fn a_deployments_settings_are_stored_only_in_its_policy() {
    let stored = parse(include_str!("../../testdata/deployment-with-events.json"));
    assert_eq!(stored["savepoint_format"], "native");
    let written = encode(&decode::<Deployment>(&stored));
    assert_eq!(written.get("savepoint_format"), None);
    assert_eq!(written["policy"], stored["policy"]);
}
