//! Tests the responses on Flink's routes that recordings cannot cover: the failures, settings, slots and metrics of jobs
//! that run as processes.

use serde_json::{Value, json};

use crate::support::fake_node::{FAILS_IN_TASK, RUNS_FOREVER};
use crate::support::{Cluster, D1, Slots, TestResponse};

struct Fixture {
    cluster: Cluster,
    jar: String,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::with_dispatchers(1).await;
        cluster.add_fake_node("n1", Slots(4)).await;
        let jar = cluster.upload().await;
        Self { cluster, jar }
    }

    async fn run(&self, body: &Value) -> String {
        let run = self.cluster.post(D1, &format!("/jars/{}/run", self.jar), &body.to_string()).await;
        assert_eq!(run.status, 200, "{}", run.text);
        run.json["jobid"].as_str().unwrap().to_owned()
    }

    /// Sends a GET for a path below `/jobs/{job}`.
    async fn get(&self, job: &str, path: &str) -> TestResponse {
        self.cluster.get(D1, &format!("/jobs/{job}{path}")).await
    }

    /// Like [`Self::get`], but asserts status 200 and returns the body.
    async fn get_json(&self, job: &str, path: &str) -> Value {
        let response = self.get(job, path).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text);
        response.json
    }

    /// Waits until the job is in `state`, and returns its details.
    async fn until(&self, job: &str, state: &str) -> Value {
        let is_in_state = || async { self.get_json(job, "/status").await["status"] == state };
        self.cluster.until_true(is_in_state).await;
        self.get_json(job, "").await
    }
}

#[tokio::test]
async fn a_failed_job_reports_its_exception() {
    let fixture = Fixture::start().await;
    let job = fixture.run(&json!({ "entryClass": FAILS_IN_TASK })).await;
    let ended = fixture.until(&job, "FAILED").await["end-time"].clone();
    let exceptions = fixture.get_json(&job, "/exceptions").await;
    let entry = json!({
        "exceptionName": "MAIN_FAILED",
        "stacktrace": "exit code 1\na task failed",
        "timestamp": ended,
        "taskManagerId": "n1",
        "failureLabels": {},
        "concurrentExceptions": [],
    });
    let expected = json!({
        "root-exception": "exit code 1\na task failed",
        "timestamp": ended,
        "all-exceptions": [],
        "truncated": false,
        "exceptionHistory": { "entries": [entry], "truncated": false },
    });
    assert_eq!(exceptions, expected);
    let result = fixture.get_json(&job, "/execution-result").await;
    let cause = json!({ "class": "MAIN_FAILED", "stack-trace": "exit code 1\na task failed" });
    assert_eq!(result["job-execution-result"]["failure-cause"], cause);
    assert_eq!(fixture.get_json(&job, "/exceptions?maxExceptions=1").await, expected);
    let none = fixture.get_json(&job, "/exceptions?maxExceptions=0").await;
    assert_eq!(none["exceptionHistory"], json!({ "entries": [], "truncated": true }));
    let labelled = fixture.get_json(&job, "/exceptions?failureLabelFilter=type:user").await;
    assert_eq!(labelled["exceptionHistory"], json!({ "entries": [], "truncated": false }));
    for bad in ["many", "-1"] {
        let rejected = fixture.get(&job, &format!("/exceptions?maxExceptions={bad}")).await;
        let text = format!("query parameter (maxExceptions) from value \"{bad}\"");
        assert!(rejected.status == 400 && rejected.error().contains(&text), "{}", rejected.text);
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_restarted_job_reports_its_failures_and_restart_count() {
    let fixture = Fixture::start().await;
    let fixed = "restart-strategy.fixed-delay";
    let job = fixture
        .run(&json!({
            "entryClass": FAILS_IN_TASK,
            "flinkConfiguration": {
                "restart-strategy.type": "fixed-delay",
                (format!("{fixed}.attempts")): "2",
                (format!("{fixed}.delay")): "1 ms",
            },
        }))
        .await;
    fixture.until(&job, "FAILED").await;
    let history = &fixture.get_json(&job, "/exceptions").await["exceptionHistory"];
    assert_eq!(
        history["entries"].as_array().unwrap().len(),
        2,
        "the final failure and the one before the last restart"
    );
    assert_eq!(history["truncated"], true, "the first of the three failures is not kept");
    assert_eq!(
        fixture.get_json(&job, "/metrics").await,
        json!([{ "id": "numRestarts" }, { "id": "uptime" }])
    );
    let metrics =
        fixture.get_json(&job, "/metrics?get=uptime,numRestarts,numberOfCompletedCheckpoints").await;
    // The uptime of an ended job is -1. A process has no checkpoint metrics, so the third metric is omitted.
    assert_eq!(metrics, json!([{ "id": "uptime", "value": "-1" }, { "id": "numRestarts", "value": "2" }]));
    let config = fixture.get_json(&job, "/config").await;
    let strategy = &config["execution-config"]["restart-strategy"];
    assert_eq!(strategy, "Restart with fixed delay (1 ms). #2 restart attempts.");
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn the_settings_of_a_job_are_shown_in_flinks_form() {
    let fixture = Fixture::start().await;
    let settings = json!({ "my.color": "red", "s3.secret-key": "hunter2" });
    let job = fixture
        .run(&json!({ "entryClass": RUNS_FOREVER, "parallelism": 2, "flinkConfiguration": settings }))
        .await;
    let config = fixture.get_json(&job, "/config").await;
    assert_eq!(
        config,
        json!({
            "jid": job,
            "name": RUNS_FOREVER,
            "execution-config": {
                "restart-strategy": "Restart after the loss of a container only.",
                "job-parallelism": 2,
                "object-reuse-mode": false,
                "user-config": { "my.color": "red", "s3.secret-key": "hunter2" },
            },
        })
    );
    let pair = |key: &str, value: &str| json!({ "key": key, "value": value });
    assert_eq!(
        fixture.get_json(&job, "/jobmanager/config").await,
        json!([
            pair("my.color", "red"),
            pair("on-lost-store", "kill"),
            pair("parallelism.default", "2"),
            pair("restart-strategy.type", "on-container-loss"),
            pair("s3.secret-key", "hunter2"),
        ])
    );
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_job_without_checkpoints_returns_flinks_empty_statistics_and_errors() {
    let fixture = Fixture::start().await;
    let job = fixture.run(&json!({ "entryClass": RUNS_FOREVER })).await;
    let checkpoints = fixture.get_json(&job, "/checkpoints").await;
    assert!(checkpoints["counts"].as_object().unwrap().values().all(|count| count == 0), "{checkpoints}");
    let config = fixture.get(&job, "/checkpoints/config").await;
    assert_eq!(config.status, 404);
    let text = format!("Checkpointing is not enabled for this job ({job}).");
    assert!(config.error().ends_with(&text), "{}", config.text);
    // Here and below, the job's id serves as a well-formed vertex id.
    for path in ["/checkpoints/details/7", &format!("/checkpoints/details/7/subtasks/{job}")] {
        let details = fixture.get(&job, path).await;
        let text = "Could not find checkpointing statistics for checkpoint 7.";
        assert!(details.status == 404 && details.error().ends_with(text), "{}", details.text);
    }
    let bad = fixture.get(&job, "/checkpoints/details/last").await;
    assert!(bad.status == 400 && bad.error().contains("(checkpointid)"), "{}", bad.text);
    let vertex = fixture.get(&job, &format!("/vertices/{job}/watermarks")).await;
    let text = format!("JobVertex {job} not found");
    assert!(vertex.status == 404 && vertex.error().ends_with(&text), "{}", vertex.text);
    let accumulators = fixture.get_json(&job, "/accumulators?includeSerializedValue=true").await;
    assert_eq!(accumulators["user-task-accumulators"], json!([]));
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_get_of_yarn_cancel_cancels_the_job_as_in_flink() {
    let fixture = Fixture::start().await;
    let job = fixture.run(&json!({ "entryClass": RUNS_FOREVER })).await;
    let stop = fixture.get(&job, "/yarn-stop").await;
    // As in Flink, the obsolete `yarn-stop` returns 308 and does not stop the job.
    assert!(stop.status == 308 && stop.error().contains("use mode=cancel"), "{}", stop.text);
    assert_eq!(fixture.get_json(&job, "/status").await["status"], "RUNNING");
    let cancel = fixture.get(&job, "/yarn-cancel").await;
    assert_eq!((cancel.status, cancel.text.as_str()), (202, "{}"));
    fixture.until(&job, "CANCELED").await;
    let none = fixture.get_json(&job, "/exceptions").await;
    assert_eq!(none["root-exception"], Value::Null, "a cancellation is not a failure");
    // Cancelling a cancelled job succeeds too.
    assert_eq!(fixture.get(&job, "/yarn-cancel").await.status, 202);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn the_job_manager_routes_describe_the_responding_dispatcher() {
    let fixture = Fixture::start().await;
    let get = |path: &'static str| fixture.cluster.get(D1, path);
    let config = get("/jobmanager/config").await.json;
    let value_of = |key: &str| {
        let rows = config.as_array().unwrap().iter().filter(|row| row["key"] == key);
        let values: Vec<_> = rows.map(|row| row["value"].as_str().unwrap().to_owned()).collect();
        assert_eq!(values.len(), 1, "{key}");
        values[0].clone()
    };
    // The test cluster sets the first two keys. The next three have their defaults.
    assert_eq!(value_of("node.name").as_str(), "d1", "the configured values");
    assert_eq!(value_of("icp.grace").as_str(), "3s", "the configured values");
    assert_eq!(value_of("parallelism.default").as_str(), "1");
    assert_eq!(value_of("run.token-retention").as_str(), "7d");
    assert_eq!(value_of("restart-strategy.type"), "on-container-loss");
    // The dispatchers of the test cluster run no node, which is what this key means.
    assert_eq!(value_of("jobmanager.jobmaster.single.enable"), "true");
    let environment = get("/jobmanager/environment").await.json;
    assert!(environment["jvm"]["version"].as_str().unwrap().starts_with("none: "), "{environment}");
    for path in ["/jobmanager/log", "/jobmanager/stdout", "/jobmanager/logs/x.log"] {
        let none = get(path).await;
        let text = "This file does not exist in JobManager log dir.";
        assert!(none.status == 404 && none.error().ends_with(text), "{path}: {}", none.text);
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_node_is_shown_as_a_task_manager_with_its_jobs() {
    let fixture = Fixture::start().await;
    let job = fixture.run(&json!({ "entryClass": RUNS_FOREVER, "parallelism": 3 })).await;
    let listed = fixture.cluster.get(D1, "/taskmanagers").await.json["taskmanagers"][0].clone();
    let node = fixture.cluster.get(D1, "/taskmanagers/n1").await;
    assert_eq!(node.status, 200, "{}", node.text);
    for field in ["id", "slotsNumber", "freeSlots", "totalResource", "hardware", "memoryConfiguration"] {
        assert_eq!(node.json[field], listed[field], "{field}");
    }
    assert_eq!(node.json["slotsNumber"], 4);
    assert_eq!(node.json["freeSlots"], 1);
    let slots = node.json["allocatedSlots"].as_array().unwrap();
    assert_eq!(slots.len(), 1, "{}", node.text);
    assert_eq!(slots[0]["jobId"], json!(job));
    // The job takes three slots, and each slot is reported as one CPU core.
    assert_eq!(slots[0]["resource"]["cpuCores"], json!(3.0));
    assert_eq!(node.json["metrics"]["heapUsed"], 0);
    // n2 does not exist, and d1 is a dispatcher that runs no node.
    for id in ["n2", "d1"] {
        let none = fixture.cluster.get(D1, &format!("/taskmanagers/{id}")).await;
        let text = format!("Could not find TaskExecutor {id}.");
        assert!(none.status == 404 && none.error().ends_with(&text), "{}", none.text);
    }
    fixture.cluster.stop().await;
}
