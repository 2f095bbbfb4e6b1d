//! Tests a dispatcher that proxies a Flink cluster: which requests it forwards, how it merges job lists, and how it
//! handles JobManager restarts and duplicate submissions. A fake Flink records the requests; `cargo xtask conformance
//! flink` uses a real one.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::response::Json;
use http::{Method, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support;
use crate::support::fake_node::RUNS_FOREVER;
use crate::support::{Cluster, D1, D2, Slots};

/// The id of a job that was submitted directly to Flink.
const FLINK_JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

#[derive(Clone, Default)]
struct FakeFlink {
    requests: Arc<Mutex<Vec<String>>>,
    submitted: Arc<Mutex<usize>>,
    /// The id of the job that a run on the dispatcher created.
    dispatcher_job: Arc<Mutex<String>>,
    /// The trigger ids that the JobManager knows. A test clears them to simulate a restart.
    triggers: Arc<Mutex<BTreeSet<String>>>,
    /// The number of savepoint and stop operations that were triggered.
    operations: Arc<Mutex<usize>>,
    /// The savepoint paths of all disposal requests.
    disposals: Arc<Mutex<Vec<String>>>,
    address: Arc<Mutex<String>>,
}

async fn respond(
    State(flink): State<FakeFlink>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> axum::response::Response {
    flink.requests.lock().push(format!("{method} {uri}"));
    let dispatcher_job = flink.dispatcher_job.lock().clone();
    let json = match (method.as_str(), uri.path()) {
        ("GET", "/config") => json!({ "flink-version": "1.20.5" }),
        ("GET", "/overview") => json!({ "slots-total": 8, "jobs-running": 1, "flink-version": "1.20.5" }),
        ("GET", "/jobs") => {
            json!({ "jobs": [{ "id": FLINK_JOB, "status": "RUNNING" }, { "id": dispatcher_job, "status": "FINISHED" }] })
        }
        ("POST", "/jobs") => {
            let mut submitted = flink.submitted.lock();
            *submitted += 1;
            if *submitted > 1 {
                let trace =
                    "Internal server error. org.apache.flink.client.DuplicateJobSubmissionException: again";
                return (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({ "errors": [trace] })))
                    .into_response();
            }
            return (StatusCode::ACCEPTED, Json(json!({ "jobUrl": format!("/jobs/{FLINK_JOB}") })))
                .into_response();
        }
        ("POST", "/jars/upload") => {
            // A complete ZIP file has an end-of-central-directory record.
            let is_complete = body.windows(4).any(|bytes| bytes == b"PK\x05\x06");
            json!({ "filename": if is_complete { "/tmp/1_job.jar" } else { "" } })
        }
        // Without a body, the plan fails. With one, the plan's name echoes the query.
        ("POST", "/jars/1_job.jar/plan") if body.is_empty() => {
            let errors = json!({ "errors": ["Internal server error.", "java.lang.Exception: boom\n\tat x"] });
            return (StatusCode::INTERNAL_SERVER_ERROR, Json(errors)).into_response();
        }
        ("POST", "/jars/1_job.jar/plan") => json!({ "plan": { "name": uri.query() } }),
        ("DELETE", "/jars/1_job.jar") => json!({}),
        ("POST", "/savepoint-disposal") => {
            let mut disposals = flink.disposals.lock();
            disposals.push(serde_json::from_slice::<Value>(&body).unwrap()["savepoint-path"].to_string());
            let trigger = format!("{:032x}", disposals.len());
            flink.triggers.lock().insert(trigger.clone());
            json!({ "request-id": trigger })
        }
        // Any other POST triggers a savepoint or a stop.
        ("POST", _) => {
            let request: Value = serde_json::from_slice(&body).unwrap();
            let trigger = request["triggerId"].as_str().unwrap();
            if request["drain"].is_string() {
                return (StatusCode::BAD_REQUEST, Json(json!({ "errors": ["drain is not a boolean"] })))
                    .into_response();
            }
            flink.triggers.lock().insert(trigger.to_owned());
            *flink.operations.lock() += 1;
            return (StatusCode::ACCEPTED, Json(json!({ "request-id": trigger }))).into_response();
        }
        ("GET", "/jobs/overview") => {
            let tasks = json!({ "total": 2, "running": 2 });
            json!({ "jobs": [{ "jid": FLINK_JOB, "state": "RUNNING", "tasks": tasks }] })
        }
        ("GET", path) if path.contains("/savepoints/") || path.starts_with("/savepoint-disposal/") => {
            let trigger = path.rsplit('/').next().unwrap();
            if !flink.triggers.lock().contains(trigger) {
                return (StatusCode::NOT_FOUND, Json(json!({ "errors": ["not here"] }))).into_response();
            }
            json!({ "status": { "id": "COMPLETED" }, "operation": { "location": "file:/s" } })
        }
        ("GET", "/") => return "<html>".into_response(),
        ("GET", path) if path.contains(FLINK_JOB) => json!({ "path": path }),
        _ => return (StatusCode::NOT_FOUND, Json(json!({ "errors": ["not here"] }))).into_response(),
    };
    Json(json).into_response()
}

/// Starts a fake Flink, and a dispatcher that proxies it and runs jobs there by default.
async fn start_proxy() -> (Cluster, FakeFlink) {
    let flink = FakeFlink::default();
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    *flink.address.lock() = address.clone();
    let app = Router::new().fallback(respond).with_state(flink.clone());
    tokio::spawn(async move { axum::serve(listener, app).await });
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(address).await;
    (cluster, flink)
}

#[tokio::test]
async fn flink_routes_are_forwarded_and_each_job_is_listed_once() {
    let (cluster, flink) = start_proxy().await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": RUNS_FOREVER });
    assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
    let run: Value = serde_json::from_str(&cluster.record("/run/T1")).unwrap();
    let dispatcher_job = run["job"].as_str().unwrap().to_owned();
    // From now on, the fake Flink also lists the dispatcher's job, as FINISHED.
    *flink.dispatcher_job.lock() = dispatcher_job.clone();
    let jobs = cluster.get(D1, "/jobs").await.json;
    let wanted =
        json!([{ "id": dispatcher_job, "status": "FINISHED" }, { "id": FLINK_JOB, "status": "RUNNING" }]);
    assert_eq!(jobs["jobs"], wanted, "the dispatcher's job must come first, with Flink's status");
    let overview = cluster.get(D1, "/v1/overview").await.json;
    assert_eq!(overview["slots-total"], 8);
    assert_eq!(overview["flink-version"], "1.20.5");
    for path in ["", "/plan", "/vertices/b/metrics?get=x"] {
        let path = format!("/jobs/{FLINK_JOB}{path}");
        let response = cluster.get(D1, &format!("/v1{path}")).await;
        assert_eq!(response.json["path"], path.split('?').next().unwrap(), "{}", response.text);
        assert_eq!(flink.requests.lock().last().unwrap(), &format!("GET {path}"));
    }
    // The fake Flink returns 404 for this job's details, so the dispatcher responds from its own record.
    let details = cluster.get(D1, &format!("/jobs/{dispatcher_job}")).await;
    assert_eq!((details.status, &details.json["jid"]), (200, &json!(dispatcher_job)));
    let trigger = cluster.get(D1, &format!("/jobs/{dispatcher_job}/savepoints/{}", "d".repeat(32))).await;
    assert_eq!((trigger.status, trigger.error()), (404, "not here"), "Flink's error must be forwarded");
    assert_eq!(cluster.get(D1, "/").await.text, "<html>");
    let unknown = cluster.get(D1, &format!("/jobs/{}", "c".repeat(32))).await;
    assert_eq!(unknown.status, 404);
    cluster.stop().await;
}

/// A job's engine, Flink or a process, decides who counts the job and who serves its routes. The watch cache holds only
/// live jobs, so the dispatcher must read the engine of an ended job from the store.
#[tokio::test]
async fn an_ended_job_is_still_counted_and_routed_by_its_engine() {
    let (mut cluster, flink) = start_proxy().await;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let (on_flink, in_process) = ("1".repeat(32), "2".repeat(32));
    // d1 runs jobs on Flink and d2 as processes. No node knows the Flink cluster, so the first job waits until cancelled.
    for (dispatcher, job) in [(D1, &on_flink), (D2, &in_process)] {
        let body = json!({ "triggerId": job, "jobId": job, "jarId": jar, "entryClass": RUNS_FOREVER });
        assert_eq!(cluster.post(dispatcher, "/run-async", &body.to_string()).await.status, 200);
        let path = format!("/jobs/{job}");
        assert_eq!(cluster.send(D1, "PATCH", &path, &[], Vec::new()).await.status, 202);
        cluster.until_completed(dispatcher, job).await;
    }
    let cancelled =
        async |dispatcher| cluster.get(dispatcher, "/overview").await.json["jobs-cancelled"].clone();
    cluster.until_true(|| async { cancelled(D2).await == 2 }).await;
    // d1 leaves the Flink job to Flink's own count, which is 0 in the fake. d2 proxies no Flink and counts both jobs.
    assert_eq!(cancelled(D1).await, 1, "the Flink cluster counts the other job");

    // Cancel both jobs again. No cancel, and no request about the process job, may be forwarded to Flink.
    for job in [&on_flink, &in_process] {
        let path = format!("/jobs/{job}");
        let response = cluster.send(D1, "PATCH", &path, &[], Vec::new()).await;
        assert_ne!(response.status, 404, "{}", response.text);
    }
    assert_eq!(cluster.get(D1, &format!("/jobs/{in_process}")).await.status, 200);
    let requests = flink.requests.lock().clone();
    assert!(
        requests.iter().all(|line| !line.starts_with("PATCH") && !line.contains(&in_process)),
        "{requests:?}"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn during_a_store_outage_flinks_jobs_are_served_and_other_jobs_return_503() {
    let (mut cluster, flink) = start_proxy().await;
    let store = cluster.faulty_store();
    let address = flink.address.lock().clone();
    cluster.add_flink_proxy(store.clone(), address).await;
    // Flink does not know this job, so only the store can tell whether it exists.
    let other = format!("/jobs/{}", "c".repeat(32));
    assert_eq!(cluster.get(D2, &other).await.status, 404);
    store.set_unreachable(true);
    assert_eq!(cluster.get(D2, &format!("/jobs/{FLINK_JOB}")).await.status, 200);
    assert_eq!(cluster.get(D2, &other).await.status, 503);
    store.set_unreachable(false);
    cluster.stop().await;
}

#[tokio::test]
async fn a_savepoint_operation_survives_a_job_manager_restart() {
    let (mut cluster, flink) = start_proxy().await;
    let job = format!("/jobs/{FLINK_JOB}");
    let begun = cluster.post(D1, &format!("{job}/stop"), r#"{ "drain": false }"#).await;
    let trigger = begun.json["request-id"].as_str().unwrap().to_owned();
    let read = format!("/v1{job}/savepoints/{trigger}");
    // A rejected retry with the same trigger id does not affect the operation.
    let again = json!({ "triggerId": trigger, "drain": "maybe" }).to_string();
    assert_eq!(cluster.post(D1, &format!("{job}/stop"), &again).await.status, 400);
    // The JobManager restarts before the result is read. The dispatcher triggers the operation again, once.
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(D1, &read).await.json["status"]["id"], "IN_PROGRESS");
    let done = cluster.get(D1, &read).await;
    assert_eq!(done.json["operation"]["location"], "file:/s");
    assert_eq!(*flink.operations.lock(), 2);
    // The JobManager restarts after the result was read. Any dispatcher returns the stored result.
    flink.triggers.lock().clear();
    let address = flink.address.lock().clone();
    cluster.add_dispatcher_with_flink(address).await;
    assert_eq!(cluster.get(D2, &read).await.json, done.json);
    assert_eq!(*flink.operations.lock(), 2);
    let unknown = cluster.get(D1, &format!("{job}/savepoints/{}", "d".repeat(32))).await;
    assert_eq!((unknown.status, unknown.error()), (404, "not here"));
    cluster.stop().await;
}

/// Flink generates the trigger id of a disposal, so a repeated disposal gets a new id there. The client's id must stay
/// valid.
#[tokio::test]
async fn a_disposal_keeps_its_trigger_id() {
    let (cluster, flink) = start_proxy().await;
    let begun = cluster.post(D1, "/savepoint-disposal", r#"{ "savepoint-path": "file:/s" }"#).await;
    let read = format!("/savepoint-disposal/{}", begun.json["request-id"].as_str().unwrap());
    // The JobManager restarts before the result is read, so the first read triggers the disposal again.
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(D1, &read).await.json["status"]["id"], "IN_PROGRESS");
    assert_eq!(cluster.get(D1, &read).await.json["status"]["id"], "COMPLETED");
    // The JobManager restarts after the result was read.
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(D1, &read).await.json["status"]["id"], "COMPLETED", "the result must be stored");
    assert_eq!(*flink.disposals.lock(), [r#""file:/s""#; 2]);
    let unknown = cluster.get(D1, &format!("/savepoint-disposal/{}", "d".repeat(32))).await;
    assert_eq!((unknown.status, unknown.error()), (404, "not here"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_plan_is_computed_by_flink_and_the_jar_is_deleted_there_afterwards() {
    let (cluster, flink) = start_proxy().await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let path = format!("/jars/{}/plan", cluster.upload().await);
    let plan = cluster.post(D1, &format!("{path}?parallelism=2"), "{}").await;
    assert_eq!(plan.json["plan"]["name"], "parallelism=2", "{}", plan.text);
    assert_eq!(flink.requests.lock().last().unwrap(), "DELETE /jars/1_job.jar");
    // A GET has no body, which makes the fake Flink fail.
    let failed = cluster.get(D1, &path).await;
    assert_eq!((failed.status, failed.error()), (500, "java.lang.Exception: boom"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_duplicate_job_graph_submission_also_returns_202() {
    let (cluster, flink) = start_proxy().await;
    // The dispatcher parses the job id from the file name: it is the 32 digits after `flink-jobgraph-`.
    let request = format!("{{\"jobGraphFileName\":\"flink-jobgraph-{FLINK_JOB}123.bin\"}}");
    let parts = [
        support::http::Part::text("request", &request),
        support::http::Part::file("file_0", "g.bin", b"graph"),
    ];
    // The fake Flink rejects the second submission with 500 and a `DuplicateJobSubmissionException`.
    for _ in 0..2 {
        let response = cluster.post_multipart(D1, "/v1/jobs", &parts).await;
        assert_eq!(
            (response.status, &response.json["jobUrl"]),
            (202, &json!(format!("/jobs/{FLINK_JOB}"))),
            "{}",
            response.text
        );
    }
    assert_eq!(*flink.submitted.lock(), 2);
    cluster.stop().await;
}

#[tokio::test]
async fn the_dispatchers_own_routes_work_while_flink_is_unreachable() {
    let closed = testkit::closed_port();
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(closed.to_string()).await;
    assert_eq!(cluster.get(D1, "/jobs").await.json, json!({ "jobs": [] }));
    assert_eq!(cluster.get(D1, "/run-async").await.status, 200);
    let response = cluster.post(D1, &format!("/jobs/{FLINK_JOB}/savepoints"), "{}").await;
    assert_eq!(response.status, 503, "{}", response.text);
    assert!(response.error().contains("Flink"), "{}", response.text);
    cluster.stop().await;
}
