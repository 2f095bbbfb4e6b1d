//! Tests the validation of deployment requests, and which users see a deployment's arguments.

use serde_json::{Value, json};

use super::secured::{SecuredCluster, TOO_MANY_SLOTS, assert_ok, assert_response};

#[tokio::test]
async fn an_invalid_deployment_gets_400_and_stores_nothing() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let flink = |key: &str| json!({ "flinkConfiguration": { key: "x" } });
    for (query, mut body, run, cause) in [
        ("", json!({ "upgrade-mod": "stateless" }), json!({}), "did you mean"),
        ("", json!({ "upgrade-mode": "fast" }), json!({}), "upgrade-mode: unknown variant"),
        ("", json!({ "savepoint-keep": 0 }), json!({}), "1 to 40"),
        ("", json!({ "stall-timeout": "0s" }), json!({}), "1s to 365d"),
        (
            "",
            json!({ "restart-after-stall": "5m" }),
            json!({ "flinkConfiguration": { "engine": "process" } }),
            "need engine flink",
        ),
        ("", json!({ "savepoint-dir": "a\nb" }), json!({}), "on one line"),
        ("", json!({}), json!({ "triggerId": "t" }), "triggerId"),
        ("", json!({}), json!({ "jobId": "1".repeat(32) }), "adopt"),
        ("", json!({}), json!({ "restoreMode": "CLAIM" }), "NO_CLAIM"),
        ("", json!({}), flink("execution.savepoint.path"), "chooses the state"),
        ("", json!({}), json!({ "programArgsList": ["x".repeat(20_000)] }), "the limit is 16384"),
        ("?from-savepoint=", json!({}), json!({}), "expected a path"),
        ("?from-savepoint=a&without-state", json!({}), json!({}), "exclude each other"),
    ] {
        body["run"] = run;
        body["run"]["jarId"] = Value::from(jar.clone());
        assert_response(
            &cluster.send_json("alice", &format!("PUT /deployments/a{query}"), &body).await,
            400,
            cause,
        );
    }
    let valid = json!({ "run": { "jarId": jar } });
    assert_ok(&cluster.send_json("alice", "PUT /deployments/a?dry-run", &valid).await);
    // Only an admin may adopt a job that has no recorded owner.
    let adopt_unknown_job = format!("PUT /deployments/a?adopt={}", "2".repeat(32));
    assert_response(
        &cluster.send_json("alice", &adopt_unknown_job, &valid).await,
        403,
        "requires the role admin",
    );
    assert_eq!(cluster.call("viewer", "GET /deployments").await.json["deployments"], json!([]));
    cluster.stop().await;
}

#[tokio::test]
async fn only_the_owner_sees_the_run_and_a_retry_creates_one_generation() {
    let cluster = SecuredCluster::start().await;
    let configuration = json!({
        "engine": "process", "db.password": "hunter",
    });
    let run = json!({
        "jarId": cluster.upload("alice").await, "programArgsList": ["sesame"],
        "parallelism": TOO_MANY_SLOTS, "flinkConfiguration": configuration,
    });
    let applied = cluster.send_json("alice", "PUT /deployments/a", &json!({ "run": run })).await;
    assert!(applied.text.contains("sesame"), "{}", applied.text);
    // Only the owner and admins see the argument `sesame` and the setting `hunter`.
    for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        for route in ["GET /deployments/a", "GET /ui/deployments/a"] {
            let response = cluster.call(user, route).await;
            assert_eq!(response.status, 200, "{user} {route}");
            assert_eq!(response.text.contains("sesame"), sees, "{user} {route}");
            assert_eq!(response.text.contains("hunter"), sees, "{user} {route}");
        }
    }
    // Both requests have the same id, so only the first creates a generation.
    for _ in 0..2 {
        assert_eq!(
            cluster.call("alice", "POST /deployments/a/restart?request-id=r").await.json["generation"],
            2
        );
    }
    cluster.stop().await;
}
