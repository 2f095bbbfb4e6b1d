//! Tests how admission validates a run's resources, and enforces quotas and access to secrets.

use serde_json::json;

use super::secured::{SecuredCluster, assert_ok, assert_response, assert_status};
use crate::support::WAIT_TIMEOUT;

#[tokio::test]
async fn invalid_resources_and_references_get_400() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let process =
        |key: &str, value: &str| json!({ "flinkConfiguration": { "engine": "process", key: value } });
    let application = |key: &str, value| {
        let mut fields = json!({
            "mode": "application", "flinkConfiguration": {},
        });
        fields[key] = value;
        fields
    };
    for (fields, cause) in [
        (json!({ "memory": "lots" }), "memory"),
        (json!({ "memory": 512 }), "16MiB"),
        (json!({ "cpus": "1,5" }), "such as 2 or 0.5"),
        (json!({ "cpus": 0 }), "0.01"),
        (json!({ "timeLimit": 90 }), "a number and a unit"),
        (json!({ "priority": 101 }), "1 to 100"),
        (json!({ "require": { "zone": "" } }), "require"),
        (json!({ "memory": "1GiB", "flinkConfiguration": {} }), "only to engine process"),
        (json!({ "mode": "per-job" }), "session or application"),
        (
            json!({ "mode": "application", "flinkConfiguration": { "engine": "process" } }),
            "needs engine flink",
        ),
        (json!({ "standby": 1 }), "only to mode application"),
        (application("standby", json!(17)), "0 to 16"),
        (json!({ "flinkVersion": "1.20" }), "only to mode application"),
        // As a JSON number, 1.20 is the same as 1.2.
        (application("flinkVersion", json!(1.20)), "found a number"),
        (application("flinkVersion", json!("1.20.5")), "two numbers"),
        // An application has at most 200 TaskManagers, with one slot each by default.
        (application("parallelism", json!(201)), "numberOfTaskSlots to at least 2"),
        (application("restoreMode", json!("CLAIM")), "NO_CLAIM"),
        (application("flinkConfiguration", json!({ "on-lost-store": "keep" })), "node.outage-timeout"),
        (
            application("flinkConfiguration", json!({ "jobmanager.memory.process.size": "1.5g" })),
            "such as 1600m",
        ),
        (
            application("flinkConfiguration", json!({ "containerized.taskmanager.env.JVM_ARGS": "x" })),
            "reserved",
        ),
        (json!({ "secretEnv": { "JOB_ID": "db" } }), "reserved"),
        (json!({ "secretEnv": { "DB": "pa$$ word" } }), "the name of a secret"),
        (json!({ "secretFiles": { "../up": "db" } }), "no directory"),
        (process("containerized.master.env.URL", "jdbc:${secret:db}"), "whole value"),
        (process("env.java.opts.all", "${secret:db}"), "secretEnv"),
        (json!({ "programArgsList": ["--password=${secret:db}"] }), "programArgs: a reference"),
        (process("${secret:db}", "x"), "flinkConfiguration: a reference"),
        (
            json!({ "flinkConfiguration": { "engine": "flink", "pipeline.name": "${secret:db}" } }),
            "every viewer sees",
        ),
    ] {
        let response = cluster.submit("alice", "t", &jar, fields).await;
        assert_response(&response, 400, cause);
        // One case has a password in place of the name of a secret. The error must not repeat it.
        assert!(!response.text.contains("pa$$"), "{}", response.text);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_secret_is_used_only_by_its_owner_the_allowed_users_and_admins() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let using = json!({ "secretEnv": { "DB": "db" } });
    let put = async |user, path: &str, value: Vec<u8>| {
        cluster.send(cluster.request(user, &format!("PUT {path}")), value).await
    };
    assert_ok(&put("alice", "/secrets/db", b"hunter2".into()).await);
    assert_response(&put("bob", "/secrets/db", b"x".into()).await, 403, "belongs to user alice");
    assert_response(&cluster.submit("bob", "b", &jar, using.clone()).await, 403, "--allow bob");
    let script = b"CREATE TABLE t WITH ('password' = '${secret:db}')";
    assert_response(
        &cluster.send_file("bob", "POST /run-async?triggerId=s", "a.sql", script).await,
        403,
        "--allow bob",
    );
    for user in ["alice", "admin"] {
        assert_ok(&cluster.submit(user, user, &jar, using.clone()).await);
    }
    assert_ok(&put("alice", "/secrets/db?allow=bob", b"hunter2".into()).await);
    assert_ok(&cluster.submit("bob", "b", &jar, using).await);

    // Invalid values are rejected, and the plaintext is neither exported nor stored.
    assert_response(&put("alice", "/secrets/db", Vec::new()).await, 400, "empty");
    assert_response(&put("alice", "/secrets/db", vec![0; (64 << 10) + 1]).await, 413, "65536");
    assert_status(&cluster.call("admin", "GET /records?select=/run-secret/").await, 400);
    let snapshot = cluster.kv.snapshot();
    assert!(snapshot.scan(b"/").all(|kv| !String::from_utf8_lossy(&kv.value).contains("hunter2")));
    cluster.stop().await;
}

#[tokio::test]
async fn a_quota_rejects_oversized_runs_and_too_many_waiting_runs() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let set =
        async |user: &str, caps| cluster.send_json("admin", &format!("PUT /quotas/{user}"), &caps).await;
    // `*` is the default quota. The field `cpu` is misspelt, and the error names the right one.
    assert_response(&set("*", json!({ "cpu": 1 })).await, 400, "cpus");
    assert_ok(&set("*", json!({ "memory": "2GiB", "waiting": 2 })).await);
    assert_response(&cluster.submit("alice", "t", &jar, json!({})).await, 400, "must state its memory");
    assert_response(
        &cluster.submit("alice", "t", &jar, json!({ "memory": "3GiB" })).await,
        400,
        "ask for less",
    );

    let submit = async |user, trigger| cluster.submit(user, trigger, &jar, json!({ "memory": "1GiB" })).await;
    for trigger in ["t1", "t2"] {
        assert_ok(&submit("alice", trigger).await);
    }
    assert_response(&cluster.call("viewer", "GET /quotas").await, 200, r#""waiting":2}]"#);
    let rejected = submit("alice", "t3").await;
    assert_eq!((rejected.status, rejected.header("x-error-code")), (429, Some("QUOTA_REACHED")));
    // A retry adds no run, and bob's runs are counted separately.
    assert_ok(&submit("alice", "t2").await);
    assert_ok(&submit("bob", "b1").await);
    assert_ok(&cluster.call("alice", "DELETE /run-async/t1").await);
    testkit::eventually_async(WAIT_TIMEOUT, "the deleted run no longer counts", || async {
        let response = submit("alice", "t3").await;
        if response.status == 200 { Ok(()) } else { Err(response.text) }
    })
    .await;
    cluster.stop().await;
}
