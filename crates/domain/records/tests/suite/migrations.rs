//! Tests the conversion of records that earlier releases have stored. `due_times::ledger` tests that of schedules, and
//! `holds` compares a rebuilt token with a retry.

use std::time::Duration;

use kv_client::TypedKey;
use kv_client::record::{from_bytes, to_bytes};
use kv_types::{Op, Txn};
use records::jobs::LaunchSettings;
use records::keys::{DeploymentKey, JobKey, PackageKey, RunTokenKey};
use records::migrations::{AdoptionCheck, Migrations};
use records::record::{Deployment, Job, Policy};
use records::{JobId, commit, history, rights};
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

#[test]
fn attempts_that_were_discarded_without_a_log_are_counted_once() {
    let (id, job, _) = first_release();
    let mut stored: Value = serde_json::from_str(job).unwrap();
    stored["attempt"] = json!(5);
    stored["attempts"][0]["number"] = json!(5);
    let world = World::default();
    let timeline_of = |stored: &Value| {
        store(&world, &JobKey::new(&id), &stored.to_string());
        history::timeline(&world.view(), &id).unwrap().unwrap()
    };

    let rewritten = json!(serde_json::from_value::<Job>(stored.clone()).unwrap());
    assert_eq!(rewritten["history"], json!({ "entries": [{ "dropped": 12 }], "started": 4 }));
    assert_eq!(timeline_of(&rewritten), timeline_of(&stored));
}

#[test]
fn the_keys_of_an_unmarked_job_are_no_system_properties() {
    let (_, job, _) = first_release();
    let mut stored: Value = serde_json::from_str(job).unwrap();
    stored["spec"]["configuration"] = json!({ "db.url": "x" });
    let options_of = |stored: &Value| {
        let job: Job = serde_json::from_value(stored.clone()).unwrap();
        LaunchSettings::of_job(&job).unwrap().jvm_options
    };
    assert!(options_of(&stored).is_empty());

    stored["requires"] = json!(["system-properties"]);
    assert_eq!(options_of(&stored), ["-Ddb.url=x"]);
}

#[test]
fn the_jar_of_a_job_without_code_has_the_name_of_the_job() {
    let (_, stored, _) = first_release();
    let job: Job = from_bytes(stored.as_bytes()).unwrap();
    assert_eq!(job.jar_name(), job.spec.name);

    let code = json!({ "jar": { "name": "recorded.jar", "digest": "d" } });
    let job: Job = from_bytes(with(stored, "code", code).as_bytes()).unwrap();
    assert_eq!(job.jar_name(), "recorded.jar");
}

#[test]
fn an_adopted_job_that_was_left_to_its_user_is_reported() {
    let (_, job, _) = first_release();
    let key = JobKey::new(&"a0d5871c000000020000000000000abc".parse().unwrap());
    let world = World::default();
    store(&world, &DeploymentKey { name: "d".into() }, &with(DEPLOYMENT, "owned_by", json!("team:ads")));
    let checks = AdoptionCheck::all(&world.view()).unwrap();
    let warning = || checks[0].warning(&world.view()).unwrap();
    assert_eq!(warning(), None, "the job has expired");

    store(&world, &key, &with(job, "created_by", json!("bob")));
    assert!(warning().unwrap().ends_with("does not belong to team ads: run metactl deployment restart d"));

    store(&world, &key, &with(job, "owned_by", json!("team:ads")));
    assert_eq!(warning(), None);
}

#[test]
fn only_a_migrated_deployment_is_reported_for_a_kept_package() {
    let world = World::default();
    let key = DeploymentKey { name: "d".into() };
    let unmigrated = with(DEPLOYMENT, "created_by", json!("bob"));
    store(&world, &key, &unmigrated);
    assert!(rights::warnings(&world.view()).unwrap().is_empty());
    let rewritten = json!(world.view().get(&key).unwrap().unwrap().value);
    assert_eq!(rewritten.get("kept_packages"), None, "a rewrite must not mark the record as migrated");

    let kept = json!([{ "unit": { "name": "p", "version": "1" }, "op": "op-x" }]);
    store(&world, &key, &with(&unmigrated, "kept_packages", kept));
    assert_eq!(
        rights::warnings(&world.view()).unwrap(),
        ["deployment d: it uses the private package p:1 only because it did under 0.3.0: give it another"]
    );
}
