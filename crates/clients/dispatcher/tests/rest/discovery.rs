//! Tests Prometheus service discovery, and how a dispatcher serves the metrics that Flink writes to a file on a node.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kv_client::Kv as _;
use kv_types::PutRequest;
use serde_json::{Value, json};

use crate::support::{Cluster, D1, Slots, TestResponse, WAIT_TIMEOUT};

const JOB: &str = "0123456789abcdef0123456789abcdef";
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

async fn put(cluster: &Cluster, key: String, value: String) {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    cluster.kv.put(request).await.unwrap();
}

/// Returns `ROLE INSTANCE` of each target.
async fn target_names(cluster: &Cluster) -> Vec<String> {
    let response = cluster.get(D1, "/metrics/targets").await;
    let name = |target: &Value| {
        ["metastore_role", "instance"].map(|label| target["labels"][label].as_str().unwrap()).join(" ")
    };
    response.json.as_array().unwrap_or_else(|| panic!("{}", response.text)).iter().map(name).collect()
}

/// Fakes the record of a first attempt of an application's JobManager on node `d1`, which has no Flink to run one.
async fn fake_first_attempt(cluster: &Cluster, job: &str) {
    let key = format!("/job/{job}");
    // A job is `prepared` once the dispatcher has written its application's record, after which the job can be placed.
    cluster.until_true(|| async { cluster.record(&key).contains(r#""prepared":true"#) }).await;
    testkit::eventually_async(WAIT_TIMEOUT, "the attempt is recorded", || async {
        let mut record: Value = serde_json::from_str(&cluster.record(&key)).unwrap();
        let owner = json!({
            "node": "d1", "incarnation": 1,
        });
        record["attempt"] = 1.into();
        record["attempts"] = json!([{ "number": 1, "owner": owner, "epoch": 1, "started_at_ms": 1 }]);
        put(cluster, key.clone(), record.to_string()).await;
        let listed = cluster.get(D1, "/metrics/targets").await.text;
        if listed.contains(job) { Ok(()) } else { Err(listed) }
    })
    .await;
}

/// A dispatcher that hosts a node, and an application with two secrets whose JobManager is recorded as running there.
struct Fixture {
    cluster: Cluster,
    attempt: PathBuf,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let mut cluster = Cluster::without_dispatchers();
        let dir = cluster.add_hosting_dispatcher("d1").await;
        for (name, value) in [("long", "open \"sesame\"!"), ("short", "7")] {
            assert_eq!(
                cluster.send(D1, "PUT", &format!("/secrets/{name}"), &[], value.into()).await.status,
                200
            );
        }
        let settings = json!({ "engine": "flink", "db.url": "${secret:long}", "db.pin": "${secret:short}" });
        // The labels falsely claim that the run belongs to a deployment and a schedule. They must not become target labels.
        let run = json!({
            "triggerId": "t", "jobId": JOB, "jarId": cluster.upload().await, "mode": "application",
            "flinkConfiguration": settings, "labels": { "deployment": "theirs", "schedule": "theirs" },
        });
        let response = cluster.post(D1, "/run-async", &run.to_string()).await;
        assert_eq!(response.status, 200, "{}", response.text);
        assert_eq!(
            target_names(&cluster).await,
            ["dispatcher d1", "node d1"],
            "a waiting run must not be a target"
        );
        fake_first_attempt(&cluster, JOB).await;
        // Fake the attempt's directory. The marker `reports-metrics` says that the process has the metrics reporter.
        let attempt = dir.path().join("work/jobs").join(JOB).join("1");
        for name in ["launch", "tmp"] {
            fs::create_dir_all(attempt.join(name)).unwrap();
        }
        fs::write(attempt.join("launch/reports-metrics"), "").unwrap();
        Self { cluster, attempt, dir }
    }

    fn report(&self) -> PathBuf {
        self.attempt.join("tmp/metastore-metrics.json")
    }

    async fn scrape(&self) -> TestResponse {
        self.cluster.get(D1, &format!("/metrics/jobs/{JOB}")).await
    }

    /// Writes a report with these metric groups and returns the scraped lines.
    async fn convert(&self, groups: Value) -> Vec<String> {
        fs::write(self.report(), json!({ "v": 1, "groups": groups, "omitted": 0 }).to_string()).unwrap();
        let response = self.scrape().await;
        assert_eq!(response.status, 200, "{}", response.text);
        response.text.lines().map(Into::into).collect()
    }

    /// Asserts that a scrape fails with this status and cause, and that the error does not reveal the secret `long`.
    async fn assert_fails(&self, status: u16, cause: &str) {
        let response = self.scrape().await;
        assert!(response.status == status && response.error().contains(cause), "{response:?}");
        assert!(!response.text.contains("sesame"), "{response:?}");
    }
}

/// Returns a metric group with one sample. A sample is a name, a value and a quantile.
fn group(variables: &Value, name: &str, value: &str) -> Value {
    json!({ "scope": "task", "variables": variables, "samples": [[name, value, null]] })
}

#[tokio::test]
async fn a_lost_node_stays_listed_and_an_outage_is_an_error() {
    let mut cluster = Cluster::without_dispatchers();
    let store = cluster.faulty_store();
    cluster.add_dispatcher(store.clone()).await;
    cluster.add_fake_node("n1", Slots(1)).await.die();
    cluster.add_fake_node("n2", Slots(1)).await;
    assert_eq!(target_names(&cluster).await, ["dispatcher d1", "node n1", "node n2"]);
    // A node that stopped cleanly is no longer a target.
    let mut seen: Value = serde_json::from_str(&cluster.record("/node-seen/n1")).unwrap();
    seen["stopped"] = true.into();
    put(&cluster, "/node-seen/n1".into(), seen.to_string()).await;
    assert_eq!(target_names(&cluster).await, ["dispatcher d1", "node n2"]);

    store.set_unreachable(true);
    assert_eq!(cluster.get(D1, "/metrics/targets").await.status, 503);
    store.set_unreachable(false);
    // A cluster that is frozen after a restore is an error too.
    let frozen = r#"{"v":1,"since_ms":0,"snapshot_revision":1}"#;
    put(&cluster, "/cluster-frozen/1f".into(), frozen.into()).await;
    let response = cluster.get(D1, "/metrics/targets").await;
    assert!(response.status == 503 && response.error().contains("unfreeze"), "{response:?}");
    // A cluster's name may have 128 bytes.
    assert_eq!(cluster.get(D1, &format!("/metrics/targets?cluster={}", "c".repeat(129))).await.status, 400);
    cluster.stop().await;
}

#[tokio::test]
async fn flink_is_scraped_through_the_public_url_and_a_run_cannot_forge_target_labels() {
    let fixture = Fixture::start().await;
    let headers = [
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "proxy.test"),
        ("x-forwarded-prefix", "/a%20b"),
    ];
    let listed = fixture.cluster.send(D1, "GET", "/metrics/targets?cluster=c", &headers, vec![]).await.json;
    let labels = json!({
        "__scheme__": "https", "__metrics_path__": format!("/a b/metrics/jobs/{JOB}"), "metastore_cluster": "c",
        "metastore_role": "flink", "instance": "t/jobmanager", "run": "t", "process": "jobmanager",
    });
    // The JobManager is listed after the dispatcher and its node.
    assert_eq!(listed[2], json!({ "targets": ["proxy.test"], "labels": labels }));
    assert_eq!(listed[0]["labels"]["__metrics_path__"], "/metrics", "a dispatcher is scraped directly");

    // A scheduled run is named after its schedule, unless the schedule allows overlapping runs.
    let run = json!({
        "jarId": fixture.cluster.upload().await, "mode": "application", "flinkConfiguration": { "engine": "flink" },
    });
    for (name, overlap) in [("nightly", "skip"), ("wide", "allow")] {
        let (path, body) =
            (format!("/schedules/{name}"), json!({ "cron": "@yearly", "overlap": overlap, "run": run }));
        let response = fixture.cluster.send(D1, "PUT", &path, &JSON, body.to_string().into()).await;
        assert_eq!(response.status, 200, "{}", response.text);
        assert_eq!(fixture.cluster.post(D1, &format!("{path}/trigger"), "{}").await.status, 200);
        let entry = async || {
            let record: Value =
                serde_json::from_str(&fixture.cluster.record(&format!("/run-schedule/{name}"))).unwrap();
            record["history"].get(0).cloned()
        };
        let entry = fixture.cluster.until(entry).await;
        fake_first_attempt(&fixture.cluster, entry["job"].as_str().unwrap()).await;
        let listed = fixture.cluster.get(D1, "/metrics/targets").await.json;
        let labels = listed.as_array().unwrap().iter().map(|target| &target["labels"]);
        let labels = labels.into_iter().find(|labels| labels["schedule"] == name).unwrap();
        if overlap == "allow" {
            let trigger = entry["trigger-id"].as_str().unwrap();
            assert_eq!(labels["run"], trigger);
            assert_eq!(labels["instance"], format!("{trigger}/jobmanager"));
        } else {
            assert_eq!(labels["run"], Value::Null);
            assert_eq!(labels["instance"], format!("{name}/jobmanager"));
        }
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn an_application_gets_credentials_for_its_ports_with_the_loopback_defaults() {
    let fixture = Fixture::start().await;
    let job: records::record::Job =
        serde_json::from_str(&fixture.cluster.record(&format!("/job/{JOB}"))).unwrap();
    assert!(job.application_credential().is_some());
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn an_application_whose_ports_would_be_open_is_rejected_unless_the_cluster_is_insecure() {
    for (insecure, status) in [(false, 409), (true, 200)] {
        let mut cluster = Cluster::without_dispatchers();
        let kv = std::sync::Arc::new(cluster.kv.clone());
        cluster.add_dispatcher_with(kv, |options| options.insecure = insecure).await;
        cluster.add_fake_node("n1", Slots(1)).await;
        let run = json!({ "triggerId": "t", "jarId": cluster.upload().await, "mode": "application" });
        let response = cluster.post(D1, "/run-async", &run.to_string()).await;
        assert_eq!(response.status, status, "{}", response.text);
        assert_eq!(response.text.contains("secrets.key-file"), !insecure, "{}", response.text);
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_report_is_converted_without_secrets_and_without_the_labels_of_targets() {
    let fixture = Fixture::start().await;
    // The attempt number and the host are dropped, so the samples of two attempts become one series.
    let attempt = |number| {
        json!({
            "task_attempt_num": number, "host": "h", "task_name": "a \"b\"\n\\é", "subtask_index": "7",
        })
    };
    // A label whose name is reserved or invalid gets the prefix `exported_`.
    let forged = json!({ "deployment": "theirs", "metastore_cluster": "c", "__name__": "up", "1 a": "b" });
    // Flink cuts the name of an operator at 80 characters, here in the middle of the secret.
    let cut = format!("{}open \"ses", "x".repeat(71));
    // The secret `7` is masked as a `pin`, but not as the `subtask_index` above, where masking would merge subtasks.
    let secrets = json!({ "url": "db?p=open \"sesame\"!", "pin": "7", "operator_name": cut });
    let lines = fixture.convert(json!([
        group(&attempt("0"), "a.in", "1.0"),
        group(&attempt("1"), "a.in", "-9.223372036854776E18"),
        group(&forged, "b 1\nup", "NaN"),
        group(&secrets, "c open \"sesame\"!", "-Infinity"),
        { "scope": "task", "variables": {}, "samples": [["d", "2.0", 0.5], ["d_count", "3.0", null]] },
    ]));
    let expected = [
        r#"flink_task_a_in{subtask_index="7",task_name="a \"b\"\n\\é"} -9.223372036854776e18"#,
        r#"flink_task_b_1_up{exported_1_a="b",exported___name__="up",exported_deployment="theirs",exported_metastore_cluster="c"} NaN"#,
        &format!(
            r#"flink_task_c_______{{operator_name="{}",pin="******",url="db?p=******"}} -Inf"#,
            "x".repeat(71)
        ),
        r#"flink_task_d{quantile="0.5"} 2"#,
        "flink_task_d_count 3",
        "metastore_flink_omitted_samples 0",
    ];
    assert_eq!(lines.await, expected);

    // A truncated secret is also removed from the middle of an operator's name.
    let sink = json!({ "operator_name": format!("{}open \"ses: Writer", "x".repeat(63)) });
    let lines = fixture.convert(json!([group(&sink, "e", "1.0")])).await;
    assert_eq!(lines[0], format!(r#"flink_task_e{{operator_name="{}: Writer"}} 1"#, "x".repeat(63)));

    // Samples over a limit are omitted and counted. A case is the labels, the number of samples, and the omitted range.
    let labels =
        |count, length| Value::from_iter((0..count).map(|key| (format!("k{key}"), "v".repeat(length))));
    let samples = |count| Value::from_iter((0..count).map(|name| json!([format!("m{name}"), "1", null])));
    let too_many_labels = (labels(33, 1), 2, 2..3); // the limit is 32
    let too_many_samples = (labels(0, 0), 50_001, 1..2); // the limit is 50,000
    let too_many_bytes = (labels(32, 999), 3000, 1000..1100); // the limit is 16 MiB
    for (variables, count, omitted) in [too_many_labels, too_many_samples, too_many_bytes] {
        let lines = fixture
            .convert(json!([{ "scope": "s", "variables": variables, "samples": samples(count) }]))
            .await;
        // The last line is the number of omitted samples.
        let (last, exported) = lines.split_last().unwrap();
        let found: usize = last.split(' ').nth(1).unwrap().parse().unwrap();
        assert!(omitted.contains(&found) && found + exported.len() == count, "{found} of {count}");
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_report_must_be_a_recent_regular_file() {
    let fixture = Fixture::start().await;
    fixture.assert_fails(503, "not reported any metrics yet").await;
    fixture.convert(json!([])).await;
    // A report may be at most 30 s old.
    File::open(fixture.report()).unwrap().set_modified(SystemTime::now() - Duration::from_secs(60)).unwrap();
    fixture.assert_fails(503, "may be frozen").await;
    fs::write(fixture.report(), vec![b' '; (4 << 20) + 1]).unwrap();
    fixture.assert_fails(503, "exceeds 4194304 bytes").await;
    // The parser's error would quote this part of a secret.
    fs::write(fixture.report(), r#"{"v":"sesame"}"#).unwrap();
    fixture.assert_fails(502, "malformed").await;

    // Links and FIFOs are rejected.
    fixture.convert(json!([])).await;
    let other = fixture.dir.path().join("other");
    fs::rename(fixture.report(), &other).unwrap();
    std::os::unix::fs::symlink(&other, fixture.report()).unwrap();
    fixture.assert_fails(503, "symbolic links").await;
    fs::remove_file(fixture.report()).unwrap();
    fs::hard_link(&other, fixture.report()).unwrap();
    fixture.assert_fails(503, "one link").await;
    fs::remove_file(fixture.report()).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(fixture.report()).status().unwrap().success());
    fixture.assert_fails(503, "not a regular file").await;

    // Without the marker the process reports no metrics, and without its launch directory it is not running.
    fs::remove_file(fixture.attempt.join("launch/reports-metrics")).unwrap();
    let response = fixture.scrape().await;
    assert!(response.status == 200 && response.text.starts_with("# This process reports no"), "{response:?}");
    fs::remove_dir(fixture.attempt.join("launch")).unwrap();
    fixture.assert_fails(503, "not running").await;
    fixture.cluster.stop().await;
}
