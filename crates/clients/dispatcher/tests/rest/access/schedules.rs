//! Tests the validation of schedule requests, which users see a schedule's arguments, and that its runs use its owner's
//! rights and quota.

use std::time::Duration;

use serde_json::{Value, json};

use super::secured::{SecuredCluster, TOO_MANY_SLOTS, assert_ok, assert_response, assert_status};

#[tokio::test]
async fn an_invalid_schedule_gets_400_and_stores_nothing() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let daily = || json!({ "cron": "@daily" });
    // The schedule sets this environment variable itself.
    let variable = json!({ "flinkConfiguration": { "containerized.master.env.JOB_SCHEDULE": "x" } });
    for (mut body, run, cause) in [
        (json!({}), json!({}), "cron: expected five fields"),
        (json!({ "cron": "0 0 30 2 *" }), json!({}), "never due"),
        (json!({ "cron": "@daily", "timezone": "UTC" }), json!({}), "did you mean"),
        (json!({ "cron": "@daily", "time-zone": "../etc/passwd" }), json!({}), "IANA name"),
        (json!({ "cron": "@daily", "overlap": "never" }), json!({}), "overlap: unknown variant"),
        (json!({ "cron": "@daily", "catch-up-runs": 101 }), json!({}), "1 to 100"),
        (daily(), json!({ "triggerId": "t" }), "triggerId"),
        (daily(), json!({ "jobId": "1".repeat(32) }), "jobId"),
        (daily(), json!({ "programArgsList": ["${day}"] }), "the placeholders are"),
        (daily(), json!({ "programArgsList": ["x".repeat(20_000)] }), "the limit is 16384"),
        (daily(), variable, "sets the environment variable"),
    ] {
        body["run"] = run;
        body["run"]["jarId"] = Value::from(jar.clone());
        assert_response(&cluster.send_json("alice", "PUT /schedules/a", &body).await, 400, cause);
    }
    let valid = json!({ "cron": "@daily", "run": { "jarId": jar } });
    assert_response(&cluster.send_json("alice", "PUT /schedules/a?dry-run", &valid).await, 200, "next-due");
    // A missing package is an error, unless a dry run announces that it will be uploaded.
    let unstored = json!({ "cron": "@daily", "run": { "jarId": jar, "packages": ["lib:1"] } });
    for (query, status) in [("dry-run", 404), ("dry-run&to-upload=lib:1", 200), ("to-upload=lib:1", 400)] {
        assert_status(
            &cluster.send_json("alice", &format!("PUT /schedules/a?{query}"), &unstored).await,
            status,
        );
    }
    assert_eq!(cluster.call("viewer", "GET /schedules").await.json["schedules"], json!([]));
    assert_response(
        &cluster.call("viewer", "GET /schedule-preview?cron=@daily&count=1001").await,
        400,
        "1 to 1000",
    );
    cluster.stop().await;
}

#[tokio::test]
async fn a_schedule_runs_as_its_owner_with_their_secrets_and_quota() {
    let cluster = SecuredCluster::start().await;
    assert_ok(&cluster.send(cluster.request("alice", "PUT /secrets/db"), "x").await);
    assert_ok(&cluster.send_json("admin", "PUT /quotas/alice", &json!({ "waiting": 1 })).await);
    let configuration = json!({ "engine": "process", "db.password": "hunter" });
    let run = json!({
        "jarId": cluster.upload("alice").await, "programArgsList": ["sesame"], "parallelism": TOO_MANY_SLOTS,
        "flinkConfiguration": configuration, "secretEnv": { "DB": "db" },
    });
    let body = json!({ "cron": "@yearly", "overlap": "allow", "run": run });
    assert_response(&cluster.send_json("bob", "PUT /schedules/a", &body).await, 403, "secret db");
    for name in ["a", "b"] {
        let applied = cluster.send_json("alice", &format!("PUT /schedules/{name}"), &body).await;
        assert!(applied.text.contains("sesame"), "{}", applied.text);
    }
    // Only the owner and admins see the arguments and the settings.
    for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        for route in ["GET /schedules/a", "GET /ui/schedules/a"] {
            let response = cluster.call(user, route).await;
            assert_eq!(response.status, 200, "{user} {route}");
            assert_eq!(response.text.contains("sesame"), sees, "{user} {route}");
            assert_eq!(response.text.contains("hunter"), sees, "{user} {route}");
        }
    }
    // The list is paged.
    let page = cluster.call("viewer", "GET /schedules?limit=1").await.json;
    let last = cluster.call("viewer", "GET /schedules?limit=1&cursor=after.a").await.json;
    assert_eq!(page["next"], "after.a");
    assert_eq!(last["schedules"][0]["name"], "b");
    assert_eq!(last["next"], Value::Null);

    // Alice's quota allows one waiting run, so schedule b is blocked until the run of schedule a is deleted.
    let until_shown = async |route: &str, text: &str| {
        testkit::eventually_async(Duration::from_secs(60), text, || async {
            let response = cluster.call("viewer", route).await;
            if response.text.contains(text) { Ok(()) } else { Err(response.text) }
        })
        .await;
    };
    // The trigger id of the manual run. Triggering twice with the same request id creates it once.
    let run_of_a = "a-20260101T000000Z-m1";
    for _ in 0..2 {
        assert_response(
            &cluster.call("admin", "POST /schedules/a/trigger?at=2026-01-01&request-id=r").await,
            200,
            run_of_a,
        );
    }
    until_shown("GET /schedules/a", run_of_a).await;
    assert_ok(&cluster.call("alice", "POST /schedules/b/trigger").await);
    until_shown("GET /schedules/b", "the quota of user alice allows 1 waiting runs").await;
    assert_response(&cluster.call("bob", &format!("DELETE /run-async/{run_of_a}")).await, 403, "alice");
    assert_ok(&cluster.call("alice", &format!("DELETE /run-async/{run_of_a}")).await);
    until_shown("GET /schedules/b", r#""outcome":"active""#).await;
    cluster.stop().await;
}
