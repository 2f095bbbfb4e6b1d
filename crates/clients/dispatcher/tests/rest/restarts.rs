//! Tests restart strategies. A run's strategy comes from its request or else from the dispatcher's defaults, and is
//! resolved once, at admission. Also tests the validation of other job settings, and a run that needs a Flink cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support;
use crate::support::fake_node::{FAILS_IN_TASK, RUNS_FOREVER};
use crate::support::{Cluster, D1, D2, Slots, disable_node};

/// Waits until the job has ended, and returns its record.
async fn until_ended(cluster: &Cluster, job: &str) -> Value {
    cluster
        .until(|| async {
            let record: Value = serde_json::from_str(&cluster.record(&format!("/job/{job}"))).ok()?;
            record["exit"].is_object().then_some(record)
        })
        .await
}

/// Waits until the run completes and returns its job id. Panics if the run created no job.
async fn job_of(cluster: &Cluster, trigger: &str) -> String {
    let done = cluster.until_completed(D1, trigger).await;
    done.json["operation"]["jobid"].as_str().unwrap_or_else(|| panic!("{}", done.text)).to_owned()
}

#[tokio::test]
async fn a_failing_job_is_restarted_after_each_fixed_delay() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let configuration = json!({
        "restart-strategy.type": "fixed-delay",
        "restart-strategy.fixed-delay.attempts": "2",
        "restart-strategy.fixed-delay.delay": "300 ms",
    });
    let body = json!({
        "triggerId": "T1", "jarId": jar, "entryClass": FAILS_IN_TASK, "flinkConfiguration": configuration
    });
    let started_at = Instant::now();
    assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
    let job = job_of(&cluster, "T1").await;
    let record = until_ended(&cluster, &job).await;
    assert!(started_at.elapsed() >= Duration::from_millis(600), "both delays must elapse");
    assert_eq!(record["state"].as_str(), Some("FAILED"), "{record}");
    assert_eq!(record["attempt"].as_u64(), Some(3), "{record}");
    // `failures` counts only the failures that led to a restart.
    assert_eq!(record["failures"].as_u64(), Some(2));
    assert_eq!(node.starts(), 3);
    let epochs: Vec<i64> =
        record["attempts"].as_array().unwrap().iter().map(|a| a["epoch"].as_i64().unwrap()).collect();
    assert!(epochs.is_sorted_by(|a, b| a < b), "each attempt needs a higher epoch: {epochs:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_retry_through_a_dispatcher_with_other_defaults_is_the_same_run() {
    let mut cluster = Cluster::without_dispatchers();
    for strategy in ["fixed-delay", "none"] {
        let kv = Arc::new(cluster.kv.clone());
        let change = |options: &mut dispatcher::DispatcherOptions| {
            options.restart.strategy = strategy.into();
            options.restart.fixed_attempts = "7".into();
        };
        cluster.add_dispatcher_with(kv, change).await;
    }
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
    let first = cluster.post(D1, "/run-async", &body).await;
    let job = job_of(&cluster, "T1").await;
    let second = cluster.post(D2, "/run-async", &body).await;
    assert_eq!((second.status, &second.text), (200, &first.text));
    let record: Value = serde_json::from_str(&cluster.record(&format!("/job/{job}"))).unwrap();
    assert_eq!(
        record["spec"]["restart"],
        json!({ "fixed-delay": { "attempts": 7, "delay_ms": 1000 } }),
        "the run keeps the first dispatcher's defaults"
    );
    assert_eq!(node.starts(), 1);
    assert_eq!(cluster.count("/job/"), 1);
    // A new run through d2 does get d2's default.
    let other = json!({ "triggerId": "T2", "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
    assert_eq!(cluster.post(D2, "/run-async", &other).await.status, 200);
    let job = job_of(&cluster, "T2").await;
    let record: Value = serde_json::from_str(&cluster.record(&format!("/job/{job}"))).unwrap();
    assert_eq!(record["spec"]["restart"], "none");
    cluster.stop().await;
}

#[tokio::test]
async fn an_invalid_strategy_or_setting_is_rejected_before_anything_is_stored() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    for (key, value, message) in [
        (
            "restart-strategy",
            "fixed-dealy",
            "expected none, fixed-delay, exponential-delay or on-container-loss",
        ),
        ("restart-strategy.type", "failure-rate", "restart-strategy.type = \"failure-rate\""),
        ("on-lost-store", "stay", "on-lost-store = \"stay\": expected kill or keep"),
        ("engine", "fink", "engine = \"fink\": expected process or flink"),
        ("Engine", "flink", "unknown key \"Engine\"; did you mean \"engine\"?"),
        ("env.jav.opts.all", "-Xmx1g", "did you mean \"env.java.opts.all\"?"),
        ("engine.process.limits.memory", "1GiB", "set it on the nodes"),
        ("env.java.opts.al", "-Xmx1g", "env.java.opts.al has no effect"),
        ("restart-strategy.fixed-delay.attempts", "3", "set restart-strategy.type to fixed-delay"),
        ("restart-strategy.failure-rate.delay", "1s", "failure-rate.delay has no effect"),
        ("java.class.path", "a.jar", "java.class.path is not allowed"),
    ] {
        let body = json!({ "triggerId": "T1", "jarId": jar, "flinkConfiguration": { key: value } });
        let response = cluster.post(D1, "/run-async", &body.to_string()).await;
        assert_eq!(response.status, 400, "{}", response.text);
        assert!(response.error().contains(message), "{}", response.text);
    }
    // A rejected request with an attached JAR must not leave a package behind.
    let configuration = json!({
        "restart-strategy.type": "fixed-delay", "restart-strategy.fixed-delay.delay": "soon"
    });
    let request = json!({ "triggerId": "T1", "flinkConfiguration": configuration }).to_string();
    let hello = support::hello_jar();
    let parts =
        [support::http::Part::text("request", &request), support::http::Part::file("f", "h.jar", &hello)];
    let packages = cluster.count("/icp/unit/");
    let response = cluster.post_multipart(D1, "/run-async", &parts).await;
    assert_eq!(response.status, 400, "{}", response.text);
    assert!(response.error().contains("fixed-delay.delay = \"soon\""), "{}", response.text);
    assert_eq!(cluster.count("/run/"), 0, "the JAR is not kept");
    assert_eq!(cluster.count("/icp/unit/"), packages, "the JAR is not kept");
    cluster.stop().await;
}

/// `failure-rate` is a strategy that only Flink implements. A run on Flink passes it through without validation.
#[tokio::test]
async fn a_flink_run_waits_for_a_node_with_a_configured_flink_cluster() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let configuration = json!({
        "engine": "flink", "restart-strategy.type": "failure-rate",
    });
    let body =
        json!({ "triggerId": "T1", "jarId": jar, "parallelism": 50, "flinkConfiguration": configuration });
    assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
    let record = cluster
        .until(|| async {
            let run: Value = serde_json::from_str(&cluster.record("/run/T1")).ok()?;
            let job = cluster.record(&format!("/job/{}", run["job"].as_str()?));
            let job: Value = serde_json::from_str(&job).ok()?;
            job["waiting"].is_string().then_some(job)
        })
        .await;
    assert!(record["waiting"].as_str().unwrap().contains("engine.flink.rest"), "{record}");
    assert_eq!(record["spec"]["engine"].as_str(), Some("flink"));
    assert_eq!(node.starts(), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_restart_defaults_are_rejected_at_startup() {
    let mut options = dispatcher::DispatcherOptions {
        listen_rest: testkit::own_port(),
        // The maximum is below the default initial backoff of 1 s.
        restart: dispatcher::JobDefaults { max_backoff: "1 ms".into(), ..Default::default() },
        ..Default::default()
    };
    disable_node(&mut options);
    let kv = Arc::new(kv_client::mem::MemKv::new());
    let started =
        hosting::start(kv, options, Default::default(), None, server_runtime::Shutdown::new()).await;
    let text = started.err().expect("the dispatcher must fail to start").to_string();
    assert!(text.contains("exponential-delay.max-backoff = \"1 ms\""), "{text}");
}
