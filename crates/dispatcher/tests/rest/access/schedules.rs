//! Tests the validation of schedule requests, which users see a schedule's arguments, and that its runs use its owner's
//! rights and quota.

use std::time::Duration;

use serde_json::{Value, json};

use super::secured::{Secured, assert_response};

#[tokio::test]
async fn an_invalid_schedule_gets_400_and_stores_nothing() {
    let site = Secured::start().await;
    let jar = site.upload("alice").await;
    let daily = || json!({ "cron": "@daily" });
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
        assert_response(&site.send_json("alice", "PUT /schedules/a", &body).await, 400, cause);
    }
    let valid = json!({ "cron": "@daily", "run": { "jarId": jar } });
    assert_response(&site.send_json("alice", "PUT /schedules/a?dry-run", &valid).await, 200, "next-due");
    let unstored = json!({ "cron": "@daily", "run": { "jarId": jar, "packages": ["lib:1"] } });
    for (query, status) in [("dry-run", 404), ("dry-run&to-upload=lib:1", 200), ("to-upload=lib:1", 400)] {
        assert_response(
            &site.send_json("alice", &format!("PUT /schedules/a?{query}"), &unstored).await,
            status,
            "",
        );
    }
    assert_eq!(site.call("viewer", "GET /schedules").await.json["schedules"], json!([]));
    assert_response(
        &site.call("viewer", "GET /schedule-preview?cron=@daily&count=1001").await,
        400,
        "1 to 1000",
    );
    site.stop().await;
}

#[tokio::test]
async fn a_schedule_runs_as_its_owner_with_their_secrets_and_quota() {
    let site = Secured::start().await;
    assert_response(&site.send(site.request("alice", "PUT /secrets/db"), "x").await, 200, "");
    assert_response(&site.send_json("admin", "PUT /quotas/alice", &json!({ "waiting": 1 })).await, 200, "");
    let configuration = json!({ "engine": "process", "db.password": "hunter" });
    let run = json!({
        "jarId": site.upload("alice").await, "programArgsList": ["sesame"], "parallelism": 99,
        "flinkConfiguration": configuration, "secretEnv": { "DB": "db" },
    });
    let body = json!({ "cron": "@yearly", "overlap": "allow", "run": run });
    assert_response(&site.send_json("bob", "PUT /schedules/a", &body).await, 403, "secret db");
    for name in ["a", "b"] {
        let applied = site.send_json("alice", &format!("PUT /schedules/{name}"), &body).await;
        assert!(applied.text.contains("sesame") && !applied.text.contains("hunter"), "{}", applied.text);
    }
    // Only the owner and admins see the arguments, and the password is always masked.
    for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        for route in ["GET /schedules/a", "GET /ui/schedules/a"] {
            let response = site.call(user, route).await;
            assert_eq!(
                (response.status == 200, response.text.contains("sesame")),
                (true, sees),
                "{user} {route}"
            );
            assert!(!response.text.contains("hunter"));
        }
    }
    let page = site.call("viewer", "GET /schedules?limit=1").await.json;
    let last = site.call("viewer", "GET /schedules?limit=1&cursor=after.a").await.json;
    assert_eq!(
        (&page["next"], &last["schedules"][0]["name"], &last["next"]),
        (&json!("after.a"), &json!("b"), &Value::Null)
    );

    // Alice's quota allows one waiting run, so schedule b is blocked until the run of schedule a is deleted.
    let until = async |route: &str, text: &str| {
        testkit::eventually_async(Duration::from_secs(60), text, || async {
            let response = site.call("viewer", route).await;
            if response.text.contains(text) { Ok(()) } else { Err(response.text) }
        })
        .await;
    };
    let first = "a-20260101T000000Z-m1";
    for _ in 0..2 {
        assert_response(
            &site.call("admin", "POST /schedules/a/trigger?at=2026-01-01&request-id=r").await,
            200,
            first,
        );
    }
    until("GET /schedules/a", first).await;
    assert_response(&site.call("alice", "POST /schedules/b/trigger").await, 200, "");
    until("GET /schedules/b", "the quota of user alice allows 1 waiting runs").await;
    assert_response(&site.call("bob", &format!("DELETE /run-async/{first}")).await, 403, "alice");
    assert_response(&site.call("alice", &format!("DELETE /run-async/{first}")).await, 200, "");
    until("GET /schedules/b", r#""outcome":"active""#).await;
    site.stop().await;
}
