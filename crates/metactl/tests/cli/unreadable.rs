//! Tests that an unreadable record hides no other, that a damaged one can be removed, and that a newer one stays.

use meta_types::{Op, Txn, limits::MAX_TXN_OPS};
use records::kinds::KINDS;
use serde_json::Value;

use crate::site::{PATIENCE, Site, end, with_lib};

const DAMAGED: &str = r#"{"v":1,"spec":broken"#;
const NEWER: &str = r#"{"v":99}"#;

/// Admits a run that needs more slots than any node has, so that its job stays pinned and unowned. Returns the job id.
async fn admit(site: &Site, trigger: &str) -> String {
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");
    let submitted = site.ctl(&format!("run submit --trigger-id {trigger} -p 9 -C lib:1.0 {jar}")).await;
    assert_eq!(submitted.code, 0, "{submitted:?}");
    site.json(&format!("run status {trigger}")).await["job"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_damaged_record_of_every_kind() {
    let site = Site::start().await;
    // A dispatcher would delete the index entries, which have no run or job.
    site.shutdown.clone().finish(PATIENCE).await;
    // Between them, these are a well-formed key of every kind. Under the other prefixes they are malformed keys.
    let (job, time) = ("000000000000000000000000000000ab", "ffffffffff00");
    let parts = ["0123456789abcdef", job, "a/1", "a/1/n", "a/1/n/h"].map(String::from);
    let with_job =
        ["a/1/J", "J/1", "n/J", "all/T/J", "T/t"].map(|form| form.replace('J', job).replace('T', time));
    let mut puts = Vec::new();
    for kind in KINDS {
        let keys = parts.iter().chain(&with_job).map(|rest| format!("{}{rest}", kind.prefix));
        puts.extend(keys.map(|key| Op::put(key, DAMAGED)));
    }
    for success in puts.chunks(MAX_TXN_OPS) {
        site.kv.txn(Txn { success: success.to_vec(), ..Txn::default() }).await.unwrap();
    }
    let report = site.fails("doctor", 1, "").await;
    for kind in KINDS {
        let start = format!("I1 {}", kind.prefix);
        let is_reported = |line: &str| line.starts_with(&start) && line.contains("not a readable record");
        assert!(report.lines().any(is_reported), "no damaged record under {}: {report}", kind.prefix);
    }
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_records_are_listed_and_removed_and_newer_ones_are_kept() {
    let (site, nodes) = with_lib().await;
    let mut jobs = Vec::new();
    for trigger in ["a", "b", "c", "d"] {
        jobs.push(admit(&site, trigger).await);
    }
    let [a, b, c, d] = &jobs[..] else { unreachable!() };
    for key in
        [&format!("/job/{a}"), &format!("/job/{b}"), "/run/c", &format!("/job-cancel/{d}"), "/node-drain/n1"]
    {
        site.ok(&format!("put {key} {DAMAGED}")).await;
    }
    let runs = site.json("run list").await;
    let states: Vec<&Value> = runs.as_array().unwrap().iter().map(|run| &run["jobState"]).collect();
    assert_eq!(states, ["UNREADABLE", "UNREADABLE", "CANCELLING"]);
    assert!(site.fails("job list", 0, &format!("cannot read /job/{a}")).await.contains(d));
    assert!(site.fails("node list", 0, "cannot read /node-drain/n1").await.contains("n2"));
    let violations = site.json("doctor").await["violations"].clone();
    assert!(violations.as_array().unwrap().iter().all(|it| it["invariant"] == "I1"), "{violations}");

    for job in [a, d] {
        site.fails(&format!("job cancel {job}"), 0, "").await;
    }
    for line in ["run delete b", "run delete c", "node drain n1 --cancel"] {
        site.ok(line).await;
    }
    for job in [a, b, c, d] {
        assert_eq!(site.json(&format!("job status {job}")).await["state"], "CANCELED");
    }
    assert_eq!(site.json("run status c").await["status"], "DELETED");
    site.ok("doctor").await;

    let newer = admit(&site, "e").await;
    site.ok(&format!("put /job/{newer} {NEWER}")).await;
    site.fails(&format!("job cancel {newer}"), 1, "use a newer binary").await;
    site.fails("run delete e", 1, "use a newer binary").await;
    assert_eq!(site.ok(&format!("get /job/{newer} --print-value-only")).await.trim(), NEWER);

    // The pin of that job keeps the files of a package whose record is damaged (P4).
    site.ok(&format!("put /icp/unit/lib/1.0 {DAMAGED}")).await;
    site.fails("icp list", 0, "cannot read /icp/unit/lib/1.0").await;
    assert!(site.fails("icp remove lib:1.0", 0, &newer).await.starts_with("lib:1.0 REMOVING"));
    assert!(site.file("n1", "a.jar").exists());
    site.fails("icp remove lib:1.0 --force --wait --timeout 30s", 0, "").await;
    end(site, nodes).await;
}
