//! Tests the conversion of records that earlier releases have stored. `due_times::ledger` tests that of schedules, and
//! `holds` compares a rebuilt token with a retry.

use std::time::Duration;

use kv_client::TypedKey;
use kv_client::record::{from_bytes, to_bytes};
use kv_types::{Op, Txn};
use records::keys::{DeploymentKey, JobKey, PackageKey, RunTokenKey};
use records::migrations::Migrations;
use records::record::{Deployment, Policy};
use records::{JobId, commit, history};
use serde_json::{Value, json};

use crate::world::{NOW_MS, World, package_id, trigger};

const DEPLOYMENT: &str = include_str!("../../testdata/deployment.json");

/// Migrates the store as a dispatcher does after it has registered. Returns the number of writes.
pub(crate) async fn migrate(world: &World, now_ms: u64) -> usize {
    let (mut migrations, mut writes) = (Migrations::default(), 0);
    for _ in 0..10 {
        let steps = migrations.steps(&world.view(), now_ms).unwrap();
        if steps.is_empty() {
            return writes;
        }
        for step in steps {
            let done = commit(&world.kv, &step.scope, |view| step.plan(view)).await.unwrap();
            writes += usize::from(done.wrote);
            migrations.committed(&step);
        }
    }
    panic!("the migrations do not end");
}

fn store(world: &World, key: &impl TypedKey, stored: &str) {
    let success = vec![Op::put(key.encode(), stored.to_owned())];
    world.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
}

fn with(stored: &str, field: &str, value: Value) -> String {
    let mut record: Value = serde_json::from_str(stored).unwrap();
    record[field] = value;
    record.to_string()
}

/// Returns the id and the record of a finished job of the first release, and the token of its run `kept`.
fn first_release() -> (JobId, &'static str, &'static str) {
    let stored = include_str!("../../testdata/job-and-token-of-first-release.json");
    let (job, token) = stored.split_once('\n').unwrap();
    ("98ca4a56656e04def87a04b4c9f6b3aa".parse().unwrap(), job, token)
}

#[tokio::test]
async fn a_local_file_on_all_nodes_gets_the_policy_of_a_jar() {
    let stored = include_str!("../../testdata/local-file-on-all-nodes.json");
    let file = PackageKey::new(&package_id("cp-conf:0e07e55ea5b5980e52f1910bfe62d3b5"));
    let named_by_user = PackageKey::new(&package_id("lib:1"));
    let world = World::default();
    let policy = |key: &PackageKey| world.view().get(key).unwrap().unwrap().policy;
    store(&world, &named_by_user, stored);
    let on_six_nodes = with(stored, "targets", json!(["a", "b", "c", "d", "e", "f"]));
    for (stored, copies) in [(stored, 1), (on_six_nodes.as_str(), 4)] {
        store(&world, &file, stored);
        assert_eq!(migrate(&world, NOW_MS).await, 1);
        assert_eq!([policy(&file), policy(&named_by_user)], [Policy::Copies(copies), Policy::All]);
    }
}

#[tokio::test]
async fn the_rights_of_a_deployment_are_migrated_once_and_again_after_a_restore() {
    let (world, key) = (World::default(), DeploymentKey { name: "d".into() });
    let backup = with(DEPLOYMENT, "created_by", json!("bob"));
    for _ in 0..2 {
        store(&world, &key, &backup);
        assert_eq!(migrate(&world, NOW_MS).await, 1);
        assert_eq!(json!(world.view().get(&key).unwrap().unwrap().value)["kept_packages"], json!([]));
        assert_eq!(migrate(&world, NOW_MS).await, 0);
    }
}

#[tokio::test]
async fn the_token_of_a_live_job_of_the_first_release_no_longer_expires() {
    let (id, job, token) = first_release();
    let (world, key) = (World::default(), RunTokenKey::new(&trigger("kept")));
    store(&world, &JobKey::new(&id), job);
    assert_eq!(migrate(&world, NOW_MS).await, 0, "the token of a finished job stays expired");

    store(&world, &JobKey::new(&id), &with(job, "state", json!("RUNNING")));
    assert_eq!(migrate(&world, NOW_MS).await, 1);
    assert_eq!(world.view().get(&key).unwrap().unwrap().job, id);

    let lease = world.kv.grant(Duration::from_secs(2)).id;
    let success = vec![Op::put_leased(key.encode(), token, lease)];
    world.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
    assert_eq!(migrate(&world, NOW_MS).await, 1);
    world.kv.advance(Duration::from_secs(3));
    assert_eq!(world.view().get(&key).unwrap().unwrap().accepted_by, "standalone");
}

#[test]
fn the_timeline_of_a_job_of_the_first_release_names_its_dispatcher() {
    let (id, job, token) = first_release();
    let world = World::default();
    let first_event = || history::timeline(&world.view(), &id).unwrap().unwrap().events.remove(0).text;
    store(&world, &JobKey::new(&id), job);
    assert_eq!(first_event(), "accepted");
    store(&world, &RunTokenKey::new(&trigger("kept")), token);
    assert_eq!(first_event(), "accepted by dispatcher standalone");
}

#[test]
fn a_failed_periodic_savepoint_is_no_failure_of_the_deployment() {
    let rewritten = |failure: &str| {
        let record: Deployment = from_bytes(with(DEPLOYMENT, "failure", json!(failure)).as_bytes()).unwrap();
        let stored: Value = serde_json::from_slice(&to_bytes(&record)).unwrap();
        json!([stored["failure"], stored["savepoint_failure"]])
    };
    let periodic = "a periodic savepoint failed: no space";
    assert_eq!(rewritten(periodic), json!([null, periodic]));
    assert_eq!(rewritten("job 1 failed"), json!(["job 1 failed", null]));
}
