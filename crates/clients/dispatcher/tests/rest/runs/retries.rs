//! Tests idempotent submission. An identical retry is replayed, even if the cluster has changed meanwhile. A different
//! request with the same trigger id is rejected.

use std::sync::Arc;

use serde_json::json;

use crate::support::fake_node::RUNS_FOREVER;
use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, NO_BODY, Slots, hello_jar};

#[tokio::test]
async fn an_identical_retry_has_the_idempotency_replayed_header() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    let first = cluster.post(D1, "/run-async", &body).await;
    assert_eq!((first.status, first.headers.get("idempotency-replayed")), (200, None), "{}", first.text);
    for dispatcher in [D1, D2] {
        let again = cluster.post(dispatcher, "/run-async", &body).await;
        assert_eq!((again.status, &again.text), (200, &first.text));
        assert_eq!(again.headers["idempotency-replayed"], "true");
    }
    // A request without a trigger id is never a retry.
    let other = cluster.post(D1, "/run-async", &json!({ "jarId": jar }).to_string()).await;
    assert_eq!((other.status, other.headers.get("idempotency-replayed")), (200, None));
    cluster.stop().await;
}

#[tokio::test]
async fn a_different_request_gets_the_differing_fields_and_the_original_admission() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(0)).await;
    let jar = cluster.upload().await;
    let first = json!({ "triggerId": "T1", "jarId": jar, "parallelism": 1 }).to_string();
    assert_eq!(cluster.post(D2, "/run-async", &first).await.status, 200);
    let run = cluster.get(D1, "/run-async/T1").await;
    assert_eq!(run.json["run"]["accepted-by"], "d2");
    let at = records::time::rfc3339(run.json["run"]["accepted-at"].as_u64().unwrap());
    let other = json!({ "triggerId": "T1", "jarId": jar, "parallelism": 2, "programArgs": "x" }).to_string();
    let rejected = cluster.post(D1, "/run-async", &other).await;
    assert_eq!((rejected.status, rejected.headers.get("retry-after")), (409, None));
    assert_eq!(
        rejected.error(),
        format!(
            "DIFFERENT: triggerId T1 was used for a different request that d2 admitted at {at}; these fields differ: \
             programArgs, parallelism"
        )
    );
    cluster.stop().await;
}

#[tokio::test]
async fn an_empty_field_equals_an_absent_field() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let empty = [
        ("programArgsList", json!([])),
        ("programArgs", json!("")),
        ("packages", json!([])),
        ("classPaths", json!([])),
        ("flinkConfiguration", json!({})),
        ("entryClass", json!("")),
        ("jobId", json!("")),
    ];
    for (name, value) in empty {
        let with = |trigger: &str| json!({ "triggerId": trigger, "jarId": jar, name: value }).to_string();
        let without = |trigger: &str| json!({ "triggerId": trigger, "jarId": jar }).to_string();
        // Test both orders, each with its own trigger id: the empty field only in the retry, and only in the first
        // request.
        let (one, other) = (format!("{name}-1"), format!("{name}-2"));
        for (first, again) in [(without(&one), with(&one)), (with(&other), without(&other))] {
            assert_eq!(cluster.post(D1, "/run-async", &first).await.status, 200, "{first}");
            let again = cluster.post(D1, "/run-async", &again).await;
            assert_eq!(again.header("idempotency-replayed"), Some("true"), "{name}: {}", again.text);
        }
    }
    cluster.stop().await;
}

/// A retry is compared as the client sent it, before defaults apply. Its JAR is compared by id or digest, which the run
/// stores.
#[tokio::test]
async fn a_retry_is_replayed_after_its_jar_is_deleted_and_under_other_defaults() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let kv = Arc::new(cluster.kv.clone());
    cluster.add_dispatcher_with(kv, |options| options.parallelism = 3).await;
    cluster.add_fake_node("n1", Slots(8)).await;
    let jar = cluster.upload().await;
    let body =
        |trigger: &str| json!({ "triggerId": trigger, "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body("T1")).await.status, 200);
    cluster.until_completed(D1, "T1").await;
    // Returns the parallelism in the record of the job.
    let parallelism = |trigger: &'static str| {
        let cluster = &cluster;
        async move {
            let run = cluster.get(D1, &format!("/run-async/{trigger}")).await;
            let record = cluster.record(&format!("/job/{}", run.json["run"]["jobid"].as_str().unwrap()));
            serde_json::from_str::<serde_json::Value>(&record).unwrap()["spec"]["parallelism"].as_u64()
        }
    };
    let again = cluster.post(D2, "/run-async", &body("T1")).await;
    assert_eq!((again.status, &again.headers["idempotency-replayed"]), (200, &"true".parse().unwrap()));
    assert_eq!(parallelism("T1").await, Some(1), "the run keeps its original default");
    assert_eq!(cluster.post(D2, "/run-async", &body("T2")).await.status, 200);
    assert_eq!(parallelism("T2").await, Some(3));
    // A request that sets the default value explicitly is a different request.
    let explicit =
        json!({ "triggerId": "T1", "jarId": jar, "entryClass": RUNS_FOREVER, "parallelism": 1 }).to_string();
    let rejected = cluster.post(D1, "/run-async", &explicit).await;
    assert_eq!(rejected.status, 409, "{}", rejected.text);
    assert!(rejected.error().ends_with("differ: parallelism"), "{}", rejected.text);

    assert_eq!(cluster.delete(D1, &format!("/jars/{jar}")).await.status, 200);
    assert_eq!(
        cluster.post(D1, "/run-async", &body("T3")).await.status,
        404,
        "a new run cannot use the deleted JAR"
    );
    let again = cluster.post(D2, "/run-async", &body("T1")).await;
    assert_eq!(again.headers["idempotency-replayed"], "true", "{}", again.text);
    // An attached JAR with the same content has the digest of the deleted one.
    let bytes = hello_jar();
    let attached = [
        Part::text("triggerId", "T1"),
        Part::text("entryClass", RUNS_FOREVER),
        Part::file("f", "h.jar", &bytes),
    ];
    let again = cluster.post_multipart(D2, "/run-async", &attached).await;
    assert_eq!(again.headers["idempotency-replayed"], "true", "{}", again.text);
    cluster.stop().await;
}

#[tokio::test]
async fn an_invalid_job_setting_is_rejected_before_anything_is_stored() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let configuration = json!({ "engine.process.created": "maybe" });
    let body = json!({ "triggerId": "T1", "jarId": jar, "flinkConfiguration": configuration }).to_string();
    let rejected = cluster.post(D1, "/run-async", &body).await;
    assert_eq!((rejected.status, cluster.count("/run/")), (400, 0), "{}", rejected.text);
    assert!(rejected.error().contains("expected \"started\" or \"signal\""), "{}", rejected.text);
    // A valid value is accepted, here as JSON in the query.
    let query = format!(
        "/run-async?jarId={jar}&flinkConfiguration=%7B%22engine.process.created%22%3A%22signal%22%7D"
    );
    assert_eq!(cluster.post(D1, &query, NO_BODY).await.status, 200);
    cluster.stop().await;
}
