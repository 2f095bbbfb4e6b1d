//! Tests the labels of a run request: its forms, its errors, and the comparison of retries.

use kv_types::{Op, Txn};
use serde_json::json;

use crate::support::http::Part;
use crate::support::{Cluster, D1, NO_BODY, Slots};

#[tokio::test]
async fn every_form_of_labels_is_the_same_request() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let labels = json!({ "team": "ads", "a/b": "c=d" });
    let path = format!("/run-async?triggerId=T1&jarId={jar}");
    let body = json!({ "labels": labels }).to_string();
    assert_eq!(cluster.post(D1, &path, &body).await.status, 200);
    assert_eq!(cluster.until_completed(D1, "T1").await.json["run"]["labels"], labels);
    let form = [Part::text("label", "team=ads"), Part::text("label", "a/b=c=d")];
    for again in [
        cluster.post(D1, &format!("{path}&label=team=ads&label=a%2Fb%3Dc%3Dd"), NO_BODY).await,
        // The body overrides the query's value for `team`.
        cluster
            .post(D1, &format!("{path}&label=team=web&label=a/b=c=d"), r#"{"labels":{"team":"ads"}}"#)
            .await,
        cluster.post_multipart(D1, &path, &form).await,
        cluster.post_multipart(D1, &path, &[Part::text("labels", &labels.to_string())]).await,
        cluster.post_multipart(D1, &path, &[Part::text("request", &body)]).await,
    ] {
        assert_eq!(again.header("idempotency-replayed"), Some("true"), "{}", again.text);
    }

    // Flink's synchronous route accepts labels too.
    let synchronous = cluster.post(D1, &format!("/jars/{jar}/run?label=team=web"), NO_BODY).await;
    let history = format!("/jobs/{}/history", synchronous.json["jobid"].as_str().unwrap());
    assert_eq!(cluster.get(D1, &history).await.json["labels"], json!({ "team": "web" }));

    // A retry that omits labels is a different request. That also holds when the run's record has expired
    // and only its token, the record that detects retries, is left.
    for has_expired in [false, true] {
        if has_expired {
            cluster.kv.apply_txn(&Txn { success: vec![Op::delete("/run/T1")], ..Txn::default() }).unwrap();
        }
        for query in ["", "&label=team=ads"] {
            let other = cluster.post(D1, &format!("{path}{query}"), NO_BODY).await;
            assert!(other.status == 409 && other.error().ends_with("differ: labels"), "{}", other.text);
        }
        assert_eq!(cluster.post(D1, &path, &body).await.status, 200);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_labels_get_400() {
    let cluster = Cluster::with_dispatchers(1).await;
    let sixteen: String = (0..16).map(|n| format!("&label=k{n}=v")).collect();
    for (query, body, cause) in [
        ("&label=team", "", "label: expected KEY=VALUE"),
        ("&labels=a", "", "labels: invalid JSON"),
        ("", r#"{"labels":["a"]}"#, "labels: expected an object of strings"),
        ("", r#"{"labels":{"a":""}}"#, "must have 1 to 63 bytes"),
        ("", r#"{"label":"a=b"}"#, "did you mean \"labels\""),
        (sixteen.as_str(), r#"{"labels":{"a":"b"}}"#, "at most 16"),
    ] {
        let response = cluster.post(D1, &format!("/run-async?jarId=x.jar{query}"), body).await;
        assert!(response.status == 400 && response.error().contains(cause), "{}", response.text);
    }
    cluster.stop().await;
}
