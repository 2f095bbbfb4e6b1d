//! Tests `metactl doctor`: its report on the cluster's layout (which host failures the jobs survive), and that its paged
//! check of the run history finds the same violations as a check of all records at once.

use std::collections::BTreeSet;

use kv_client::TypedKey as _;
use kv_types::{Op, Txn, limits::MAX_TXN_OPS};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use records::{
    Scope, View,
    index::{NewestFirst, facets},
    invariants,
    keys::{JobIndexKey, RunIndexKey},
};
use serde_json::{Value, json};

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster},
};

/// Enough runs for their index entries to exceed one page of `doctor`, which has 2,000 keys.
const RUNS: u64 = 700;

/// Returns the consistent records of a run that has ended or, for every tenth, is running on the node `n1`.
/// `node_revision` is the revision at which `n1` registered, which identifies its incarnation.
fn records_of(number: u64, node_revision: i64) -> Vec<(String, Value)> {
    let trigger = format!("t{number}");
    let id = format!("{number:032x}");
    let is_live = number.is_multiple_of(10);
    let package = json!({ "unit": { "name": "app", "version": "1" }, "op": "o" });
    let mut job = json!({
        "v": 1, "spec": { "name": "Main", "program": package, "jar_file": "a.jar", "parallelism": 1 },
        "trigger": trigger, "state": "RUNNING", "admitted_at_ms": number, "created_by": "alice",
    });
    let mut run = json!({ "v": 1, "stated": {}, "program": package, "job": id, "phase": "SUBMITTED", "accepted_at_ms": number });
    let entry = json!({ "v": 1 });
    let time = NewestFirst::of(number);
    let owner = json!({ "v": 1, "node": "n1", "incarnation": node_revision });
    let mut records = Vec::new();
    if is_live {
        records.extend(
            [format!("/job-live/{id}"), format!("/run-live/{trigger}")].map(|key| (key, entry.clone())),
        );
        records.extend(
            [format!("/job-owner/{id}"), format!("/run-owner/{trigger}")].map(|key| (key, owner.clone())),
        );
        records.push((format!("/icp/pin/app/1/{id}"), json!({ "v": 1, "op": "o", "trigger": trigger })));
    } else {
        let result = json!({ "jobid": id });
        job["state"] = json!("FINISHED");
        job["exit"] = json!({ "text": "" });
        job["ended_at_ms"] = json!(1);
        run["phase"] = json!("COMPLETED");
        run["result"] = result.clone();
        run["completed_at_ms"] = json!(1);
        // The job index has an entry for each facet, which is a value that lists can filter by.
        for facet in facets(&serde_json::from_value(job.clone()).unwrap()) {
            records.push((JobIndexKey::new(&facet, &time, &id.parse().unwrap()).encode(), entry.clone()));
        }
        records.push((RunIndexKey::new(&time, &trigger.parse().unwrap()).encode(), entry));
        records.push((
            format!("/run-token/{trigger}"),
            json!({ "v": 1, "stated": {}, "job": id, "end": { "completed": result }, "ended_at_ms": 1 }),
        ));
    }
    records.extend([(format!("/run/{trigger}"), run), (format!("/job/{id}"), job)]);
    records
}

/// Returns the put of a record. About one record in ten is randomly dropped, damaged or altered.
fn corrupt((key, mut record): (String, Value), random: &mut StdRng) -> Option<Op> {
    let other_run = random.random_range(0..20);
    match random.random_range(0..60) {
        // The record is missing, or unreadable.
        0 => return None,
        1 => record = json!("damaged"),
        // It refers to the job or the run of another number.
        2 if key.starts_with("/run") => record["job"] = json!(format!("{other_run:032x}")),
        2 => record["trigger"] = json!(format!("t{other_run}")),
        // Its owner is not the registered incarnation of the node.
        3..=5 if key.contains("-owner/") => record["incarnation"] = json!(0),
        // One field contradicts the other fields or records.
        3 => record["state"] = json!("FAILED"),
        4 => record["attempt"] = json!(3),
        5 => record["pause_ms"] = json!(1),
        6 => record["end"] = json!("deleted"),
        7 => record["completed_at_ms"] = Value::Null,
        // Most records stay intact.
        _ => {}
    }
    Some(Op::put(key, record.to_string()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_layout_is_derived_from_the_node_records_and_does_not_fail_the_check() {
    let cluster = TestCluster::start().await;
    // Stop the real dispatcher, so that only the node records below determine the layout.
    cluster.shutdown.finish(TIMEOUT).await;
    // Writes a node record. `witness_id` marks a dispatcher that keeps jobs running while the store has no quorum.
    let register = async |name: &str, role: &str, address: String| {
        let field = if role == "dispatcher" { "rest_address" } else { "node_address" };
        let node = json!({ "v": 1, "roles": [role], "boot": "b", field: address, "witness_id": name });
        cluster
            .kv
            .txn(Txn { success: vec![Op::put(format!("/node/{name}"), node.to_string())], ..Txn::default() })
            .await
            .unwrap();
    };
    // This loopback address differs from the replica's 127.0.0.1, so it counts as another host.
    let elsewhere = testkit::closed_port();
    // Without nodes, there is no layout to report.
    assert_eq!(cluster.json("doctor").await["layout"], Value::Null);
    register("n1", "jobmaster", elsewhere.to_string()).await;
    register("d2", "dispatcher", elsewhere.to_string()).await;
    let report = cluster.ok("doctor").await;
    assert!(
        report.contains("layout: if the hosts of all replicas fail, the jobs on the other hosts keep"),
        "{report}"
    );

    // This dispatcher shares the replica's host, so the loss of that one host now stops all jobs.
    register("d3", "dispatcher", cluster.replica.client_addr().to_string()).await;
    let layout = &cluster.json("doctor").await["layout"];
    assert_eq!(layout["jobsStopWithout"], json!([cluster.replica.client_addr().ip()]), "{layout}");
    assert_eq!(layout["survivesReplicaHosts"], false);
    cluster.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_paged_check_finds_the_same_violations_as_a_full_check() {
    let cluster = TestCluster::start().await;
    // Stop the dispatcher, which would repair the records.
    cluster.shutdown.finish(TIMEOUT).await;
    // The indexes are checked only if they are marked as verified.
    let node = cluster.json(r#"put /node/n1 {"v":1,"roles":["jobmaster"],"boot":"b"}"#).await;
    cluster.ok(r#"put /job-index-status/v1 {"v":1,"verified":1}"#).await;
    let revision = node["header"]["revision"].as_i64().unwrap();
    let mut random = StdRng::seed_from_u64(1);
    let records = (0..RUNS).flat_map(|number| records_of(number, revision));
    let mut puts: Vec<_> = records.filter_map(|record| corrupt(record, &mut random)).collect();
    // Add three malformed keys.
    puts.extend([&b"/icp/other"[..], b"/icp/req/\xff", b"/job/short"].map(|key| Op::put(key, "")));
    for success in puts.chunks(MAX_TXN_OPS) {
        cluster.kv.txn(Txn { success: success.to_vec(), ..Txn::default() }).await.unwrap();
    }

    // The reference result, from all records at once. It must cover many different invariants. Their numbers
    // are explained in `records::invariants`.
    let violations = invariants(&View::load(&*cluster.kv, Scope::everything().and_indexes()).await.unwrap());
    let broken: BTreeSet<_> = violations.iter().map(|violation| violation.invariant).collect();
    for invariant in ["I1", "I5", "I7", "I8", "I9", "I10", "I11", "I13", "I15", "I16", "I18", "I19"] {
        assert!(broken.contains(invariant), "the records break only {broken:?}");
    }
    assert!(violations.iter().any(|violation| violation.text.contains("has the same job")));
    assert!(violations.len() < puts.len() / 4, "most records must be consistent");
    let expected: BTreeSet<_> = violations.iter().map(ToString::to_string).collect();
    let report = cluster.exits_with("doctor", exit::FAILED).await;
    let found: BTreeSet<_> = report.lines().filter(|line| line.starts_with('I')).map(str::to_owned).collect();
    let differences: Vec<_> = found.symmetric_difference(&expected).collect();
    assert!(differences.is_empty(), "{differences:?}");
    cluster.replica.shutdown().await;
}
