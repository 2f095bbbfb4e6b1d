//! Tests records that cannot be parsed. They must not hide other records in a list. A damaged record can be removed, but
//! a record from a newer release is never changed.

use kv_types::{Op, Txn, limits::MAX_TXN_OPS};
use records::kinds::KINDS;
use serde_json::Value;

use crate::{
    exit,
    test_cluster::{TIMEOUT, TestCluster, start_with_package, stop_all},
};

const DAMAGED: &str = r#"{"v":1,"spec":broken"#;
const NEWER: &str = r#"{"v":99}"#;

/// Admits a run that needs more slots than any node has, so that its job pins `lib:1.0` and never starts.
/// Returns the job id.
async fn admit(cluster: &TestCluster, trigger: &str) -> String {
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
    let submitted = cluster.ctl(&format!("run submit --trigger-id {trigger} -p 9 -C lib:1.0 {jar}")).await;
    assert_eq!(submitted.code, 0, "{submitted:?}");
    cluster.json(&format!("run status {trigger}")).await["job"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_damaged_record_of_every_kind() {
    let cluster = TestCluster::start().await;
    // Some of the keys below are index entries without a run or job. Stop the dispatcher, which would delete them.
    cluster.shutdown.clone().finish(TIMEOUT).await;
    // Each kind of record gets a well-formed key from at least one of these suffixes. The other combinations are
    // malformed keys.
    let job = "000000000000000000000000000000ab";
    let index_time = "ffffffffff00";
    let suffixes = [
        "0123456789abcdef".to_owned(),
        job.to_owned(),
        "a/1".to_owned(),
        "a/1/n".to_owned(),
        "a/1/n/h".to_owned(),
        format!("a/1/{job}"),
        format!("{job}/1"),
        format!("n/{job}"),
        format!("all/{index_time}/{job}"),
        format!("{index_time}/t"),
    ];
    let mut puts = Vec::new();
    for kind in KINDS {
        puts.extend(suffixes.iter().map(|suffix| Op::put(format!("{}{suffix}", kind.prefix), DAMAGED)));
    }
    for success in puts.chunks(MAX_TXN_OPS) {
        cluster.kv.txn(Txn { success: success.to_vec(), ..Txn::default() }).await.unwrap();
    }
    let report = cluster.exits_with("doctor", exit::FAILED).await;
    for kind in KINDS {
        // I1 is the invariant that every record is readable.
        let start = format!("I1 {}", kind.prefix);
        let is_reported = |line: &str| line.starts_with(&start) && line.contains("not a readable record");
        assert!(report.lines().any(is_reported), "no damaged record under {}: {report}", kind.prefix);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_records_are_listed_and_removed_and_newer_ones_are_kept() {
    let (cluster, nodes) = start_with_package().await;
    let mut jobs = Vec::new();
    for trigger in ["a", "b", "c", "d"] {
        jobs.push(admit(&cluster, trigger).await);
    }
    let [a, b, c, d] = &jobs[..] else { unreachable!() };
    for key in
        [&format!("/job/{a}"), &format!("/job/{b}"), "/run/c", &format!("/job-cancel/{d}"), "/node-drain/n1"]
    {
        cluster.ok(&format!("put {key} {DAMAGED}")).await;
    }
    // Lists show the readable records, and `doctor` reports only I1, the invariant that every record is readable.
    let runs = cluster.json("run list").await;
    let states: Vec<&Value> = runs.as_array().unwrap().iter().map(|run| &run["jobState"]).collect();
    // The runs a and b have damaged jobs. The damaged run c is left out. d's damaged cancel request still counts.
    assert_eq!(states, ["UNREADABLE", "UNREADABLE", "CANCELLING"]);
    assert!(cluster.exits("job list", exit::OK, &format!("cannot read /job/{a}")).await.contains(d));
    assert!(cluster.exits("node list", exit::OK, "cannot read /node-drain/n1").await.contains("n2"));
    let violations = cluster.json("doctor").await["violations"].clone();
    assert!(
        violations.as_array().unwrap().iter().all(|violation| violation["invariant"] == "I1"),
        "{violations}"
    );

    // The usual commands remove or replace the damaged records.
    for job in [a, d] {
        cluster.exits_with(&format!("job cancel {job}"), exit::OK).await;
    }
    for line in ["run delete b", "run delete c", "node drain n1 --cancel"] {
        cluster.ok(line).await;
    }
    for job in [a, b, c, d] {
        assert_eq!(cluster.json(&format!("job status {job}")).await["state"], "CANCELED");
    }
    assert_eq!(cluster.json("run status c").await["status"], "DELETED");
    cluster.ok("doctor").await;

    // No command changes a record of a newer format version.
    let newer = admit(&cluster, "e").await;
    cluster.ok(&format!("put /job/{newer} {NEWER}")).await;
    cluster.exits(&format!("job cancel {newer}"), exit::FAILED, "use a newer binary").await;
    cluster.exits("run delete e", exit::FAILED, "use a newer binary").await;
    assert_eq!(cluster.ok(&format!("get /job/{newer} --print-value-only")).await.trim(), NEWER);

    // The job of run e still pins the package, so the package's files are kept even though its record is damaged.
    cluster.ok(&format!("put /icp/unit/lib/1.0 {DAMAGED}")).await;
    cluster.exits("icp list", exit::OK, "cannot read /icp/unit/lib/1.0").await;
    // The removal names the job that it waits for.
    assert!(cluster.exits("icp remove lib:1.0", exit::OK, &newer).await.starts_with("lib:1.0 REMOVING"));
    assert!(cluster.package_file("n1", "a.jar").exists());
    cluster.exits_with("icp remove lib:1.0 --force --wait --timeout 30s", exit::OK).await;
    stop_all(cluster, nodes).await;
}
