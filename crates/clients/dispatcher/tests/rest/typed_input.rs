//! Tests that hand-written requests are normalized: byte order marks, UTF-16, stray whitespace, and numbers for strings.
//! Also tests the responses to likely mistakes: a misspelt config key and an empty savepoint path.

use serde_json::{Value, json};

use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, NO_BODY, Slots};

/// Encodes text as Windows tools save it: UTF-16LE with a byte order mark and a final CRLF.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn cluster_with_jar() -> (Cluster, String) {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(8)).await;
    let jar = cluster.upload().await;
    (cluster, jar)
}

/// Each variant is accepted as an idempotent retry, which proves that it normalizes to exactly the clean request.
#[tokio::test]
async fn every_encoding_of_a_request_normalizes_to_the_same_run() {
    let (cluster, jar) = cluster_with_jar().await;
    // The trigger id, `1.10` and `1e3` would change if they were parsed as numbers. The space in an argument must be
    // kept.
    let clean = json!({
        "triggerId": "100000000000000000001", "jarId": jar, "entryClass": "a.B", "parallelism": 2,
        "programArgsList": ["1.10", "\u{e9} "], "restoreMode": "CLAIM", "flinkConfiguration": { "v": "1e3" },
    });
    let clean = clean.to_string();
    assert_eq!(cluster.post(D1, "/run-async", &clean).await.status, 200);
    // The same request with numbers for strings, a float for an integer, stray whitespace, and the full path of the JAR.
    let typed = format!(
        r#"{{"triggerId": 100000000000000000001, "jarId": "/flink-web-upload/{jar}\n", "entryClass": "a.B ",
        "parallelism": 2.0, "programArgsList": [1.10, "é "], "restoreMode": "CLAIM ", "flinkConfiguration": {{"v": 1e3}}}}"#
    );
    let mut responses = Vec::new();
    for body in [format!("\u{feff}{clean}").into_bytes(), utf16(&clean), typed.into_bytes()] {
        responses
            .push(cluster.post_multipart(D1, "/run-async", &[Part::file("request", "r.json", &body)]).await);
        responses.push(cluster.send(D1, "POST", "/run-async", &[], body).await);
    }
    // The same again as query parameters.
    let query = format!(
        "/run-async?triggerId=100000000000000000001+&jarId=/flink-web-upload/{jar}&entryClass=a.B%0D&parallelism=2+\
         &programArgsList=%EF%BB%BF%5B1.10,%22%C3%A9+%22%5D&restoreMode=CLAIM+&flinkConfiguration=%7B%22v%22:1e3%7D"
    );
    responses.push(cluster.post(D1, &query, NO_BODY).await);
    for response in responses {
        assert_eq!(response.header("idempotency-replayed"), Some("true"), "{}", response.text);
    }
    assert_eq!(cluster.get(D1, "/run-async?limit=1%20&stale=True").await.status, 200);
    let latin1 = cluster.send(D1, "POST", "/run-async", &[], b"{\n\"entryClass\": \"\xe9\"}".to_vec()).await;
    assert!(latin1.error().starts_with("the body: line 2 is not valid UTF-8"), "{}", latin1.text);
    cluster.stop().await;
}

#[tokio::test]
async fn flinks_run_route_accepts_the_same_encodings() {
    let (cluster, jar) = cluster_with_jar().await;
    for id in [format!("/flink-web-upload/{jar}"), format!("%2Fflink-web-upload%2F{jar}")] {
        let path = format!("/jars/{id}/run?allowNonRestoredState=true+");
        let body = utf16(r#"{"flinkConfiguration": {"parallelism.default": "2 "}}"#);
        let run = cluster.send(D1, "POST", &path, &[], body).await;
        let job = cluster.record(&format!("/job/{}", run.json["jobid"].as_str().unwrap()));
        let spec = &serde_json::from_str::<Value>(&job).unwrap()["spec"];
        assert_eq!(spec["parallelism"], 2);
        assert_eq!(spec["allow_non_restored_state"], true);
    }
    let broken = cluster.post(D1, &format!("/jars/{jar}/run"), "{\"a\": 1,}").await;
    assert!(broken.text.contains("trailing comma at line 1"), "{}", broken.text);
    cluster.stop().await;
}

#[tokio::test]
async fn a_retry_gets_the_same_warning_from_any_dispatcher() {
    let (cluster, jar) = cluster_with_jar().await;
    let body = json!({
        "triggerId": "T1", "jarId": jar, "flinkConfiguration": { "engine": "flink", "on_lost_store": "keep" },
    });
    let first = cluster.post(D1, "/run-async", &body.to_string()).await;
    let warning = "flinkConfiguration: unknown key \"on_lost_store\"; did you mean \"on-lost-store\"?";
    assert_eq!(first.json, json!({ "request-id": "T1", "warnings": [warning] }));
    assert_eq!(first.header("warning").unwrap(), format!("199 metastore {warning:?}"));
    let retry = cluster.post(D2, "/run-async", &body.to_string()).await;
    assert_eq!(retry.text, first.text);
    assert_eq!(retry.header("warning"), first.header("warning"));
    cluster.stop().await;
}

/// An empty path usually comes from an unset variable, and the job would start without its state. Flink ignores an empty
/// path, so Flink's route does too.
#[tokio::test]
async fn an_empty_savepoint_is_rejected_except_on_flinks_route() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    for (query, field) in [
        ("&savepointPath=", ""),
        ("", r#""savepointPath":" ""#),
        ("", r#""flinkConfiguration":{"execution.state-recovery.path":""}"#),
    ] {
        let rejected =
            cluster.post(D1, &format!("/run-async?jarId={jar}{query}"), &format!("{{{field}}}")).await;
        assert!(
            rejected.status == 400 && rejected.text.contains("is empty"),
            "{query}{field}: {}",
            rejected.text
        );
    }
    assert_eq!(cluster.post(D1, &format!("/jars/{jar}/run"), r#"{"savepointPath":""}"#).await.status, 200);
    cluster.stop().await;
}
