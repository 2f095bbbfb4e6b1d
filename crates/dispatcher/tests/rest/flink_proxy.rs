//! A dispatcher before a Flink cluster: who answers what, each job once, and a job that is brought twice. What stands in
//! for Flink notes what it is asked; `cargo xtask conformance flink` has a real one.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::response::Json;
use http::{Method, StatusCode, Uri};
use meta_client::testing::faulty::Faulty;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support;
use crate::support::Cluster;

const THEIRS: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

#[derive(Clone, Default)]
struct FakeFlink {
    asked: Arc<Mutex<Vec<String>>>,
    submitted: Arc<Mutex<usize>>,
    /// The job that a run of ours made.
    ours: Arc<Mutex<String>>,
    /// Trigger ids that the JobManager knows, and how often one was asked for.
    triggers: Arc<Mutex<BTreeSet<String>>>,
    operations: Arc<Mutex<usize>>,
    /// Paths of savepoints that it was to delete.
    disposals: Arc<Mutex<Vec<String>>>,
    address: Arc<Mutex<String>>,
}

async fn answer(
    State(flink): State<FakeFlink>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> axum::response::Response {
    flink.asked.lock().push(format!("{method} {uri}"));
    let ours = flink.ours.lock().clone();
    let answer = match (method.as_str(), uri.path()) {
        ("GET", "/config") => json!({ "flink-version": "1.20.5" }),
        ("GET", "/overview") => json!({ "slots-total": 8, "jobs-running": 1, "flink-version": "1.20.5" }),
        ("GET", "/jobs") => {
            json!({ "jobs": [{ "id": THEIRS, "status": "RUNNING" }, { "id": ours, "status": "FINISHED" }] })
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
            return (StatusCode::ACCEPTED, Json(json!({ "jobUrl": format!("/jobs/{THEIRS}") })))
                .into_response();
        }
        ("POST", "/jars/upload") => {
            let is_whole = body.windows(4).any(|bytes| bytes == b"PK\x05\x06");
            json!({ "filename": if is_whole { "/tmp/1_job.jar" } else { "" } })
        }
        ("POST", "/jars/1_job.jar/plan") => match body.is_empty() {
            true => {
                let errors =
                    json!({ "errors": ["Internal server error.", "java.lang.Exception: boom\n\tat x"] });
                return (StatusCode::INTERNAL_SERVER_ERROR, Json(errors)).into_response();
            }
            false => json!({ "plan": { "name": uri.query() } }),
        },
        ("DELETE", "/jars/1_job.jar") => json!({}),
        ("POST", "/savepoint-disposal") => {
            let mut disposals = flink.disposals.lock();
            disposals.push(serde_json::from_slice::<Value>(&body).unwrap()["savepoint-path"].to_string());
            let trigger = format!("{:032x}", disposals.len());
            flink.triggers.lock().insert(trigger.clone());
            json!({ "request-id": trigger })
        }
        ("POST", _) => {
            let stated: Value = serde_json::from_slice(&body).unwrap();
            let trigger = stated["triggerId"].as_str().unwrap();
            if stated["drain"].is_string() {
                return (StatusCode::BAD_REQUEST, Json(json!({ "errors": ["not so"] }))).into_response();
            }
            flink.triggers.lock().insert(trigger.to_owned());
            *flink.operations.lock() += 1;
            return (StatusCode::ACCEPTED, Json(json!({ "request-id": trigger }))).into_response();
        }
        ("GET", "/jobs/overview") => {
            let tasks = json!({ "total": 2, "running": 2 });
            json!({ "jobs": [{ "jid": THEIRS, "state": "RUNNING", "tasks": tasks }] })
        }
        ("GET", path) if path.contains("/savepoints/") || path.starts_with("/savepoint-disposal/") => {
            let trigger = path.rsplit('/').next().unwrap();
            if !flink.triggers.lock().contains(trigger) {
                return (StatusCode::NOT_FOUND, Json(json!({ "errors": ["not here"] }))).into_response();
            }
            json!({ "status": { "id": "COMPLETED" }, "operation": { "location": "file:/s" } })
        }
        ("GET", "/") => return "<html>".into_response(),
        ("GET", path) if path.contains(THEIRS) => json!({ "path": path }),
        _ => return (StatusCode::NOT_FOUND, Json(json!({ "errors": ["not here"] }))).into_response(),
    };
    Json(answer).into_response()
}

/// A dispatcher whose jobs run on Flink by default, with a node that could run processes.
async fn scene() -> (Cluster, FakeFlink) {
    let flink = FakeFlink::default();
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    *flink.address.lock() = address.clone();
    let app = Router::new().fallback(answer).with_state(flink.clone());
    tokio::spawn(async move { axum::serve(listener, app).await });
    let mut cluster = Cluster::start(0).await;
    cluster.add_dispatcher_before_flink(address).await;
    (cluster, flink)
}

#[tokio::test]
async fn what_is_flinks_goes_there_and_each_job_is_listed_once() {
    let (cluster, flink) = scene().await;
    cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": "Forever" });
    assert_eq!(cluster.post(0, "/run-async", &body.to_string()).await.status, 200);
    let run: Value = serde_json::from_str(&cluster.record("/run/T1")).unwrap();
    let ours = run["job"].as_str().unwrap().to_owned();
    *flink.ours.lock() = ours.clone();
    let jobs = cluster.get(0, "/jobs").await.json;
    let wanted = json!([{ "id": ours, "status": "FINISHED" }, { "id": THEIRS, "status": "RUNNING" }]);
    assert_eq!(jobs["jobs"], wanted, "ours first, in Flink's words");
    let overview = cluster.get(0, "/v1/overview").await.json;
    assert_eq!((&overview["slots-total"], &overview["flink-version"]), (&json!(8), &json!("1.20.5")));
    for path in ["", "/plan", "/vertices/b/metrics?get=x"] {
        let path = format!("/jobs/{THEIRS}{path}");
        let answer = cluster.get(0, &format!("/v1{path}")).await;
        assert_eq!(answer.json["path"], path.split('?').next().unwrap(), "{}", answer.text);
        assert_eq!(flink.asked.lock().last().unwrap(), &format!("GET {path}"));
    }
    // It has forgotten the job: our record has not.
    let details = cluster.get(0, &format!("/jobs/{ours}")).await;
    assert_eq!((details.status, &details.json["jid"]), (200, &json!(ours)));
    let trigger = cluster.get(0, &format!("/jobs/{ours}/savepoints/{}", "d".repeat(32))).await;
    assert_eq!((trigger.status, trigger.error()), (404, "not here"), "in Flink's words");
    assert_eq!(cluster.get(0, "/").await.text, "<html>");
    let unknown = cluster.get(0, &format!("/jobs/{}", "c".repeat(32))).await;
    assert_eq!(unknown.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn an_ended_job_keeps_its_engine_although_it_is_not_cached() {
    let (mut cluster, flink) = scene().await;
    cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
    cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let (on_flink, in_process) = ("1".repeat(32), "2".repeat(32));
    // No node knows the Flink cluster, so the first job waits until it is cancelled.
    for (dispatcher, job) in [(0, &on_flink), (1, &in_process)] {
        let body = json!({ "triggerId": job, "jobId": job, "jarId": jar, "entryClass": "Forever" });
        assert_eq!(cluster.post(dispatcher, "/run-async", &body.to_string()).await.status, 200);
        let path = format!("/jobs/{job}");
        assert_eq!(cluster.send(0, "PATCH", &path, &[], Vec::new()).await.status, 202);
        cluster.completed(dispatcher, job).await;
    }
    let cancelled =
        async |dispatcher| cluster.get(dispatcher, "/overview").await.json["jobs-cancelled"].clone();
    cluster.until(|| async { (cancelled(1).await == 2).then_some(()) }).await;
    assert_eq!(cancelled(0).await, 1, "the Flink cluster counts the other job");

    for job in [&on_flink, &in_process] {
        let path = format!("/jobs/{job}");
        let response = cluster.send(0, "PATCH", &path, &[], Vec::new()).await;
        assert_ne!(response.status, 404, "{}", response.text);
    }
    assert_eq!(cluster.get(0, &format!("/jobs/{in_process}")).await.status, 200);
    let asked = flink.asked.lock().clone();
    assert!(asked.iter().all(|line| !line.starts_with("PATCH") && !line.contains(&in_process)), "{asked:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn without_the_store_flink_serves_its_jobs_and_no_other_is_reported_missing() {
    let (mut cluster, flink) = scene().await;
    let store = Arc::new(Faulty::new(cluster.kv.clone(), []));
    let address = flink.address.lock().clone();
    cluster.add_flink_proxy(store.clone(), address).await;
    let other = format!("/jobs/{}", "c".repeat(32));
    assert_eq!(cluster.get(1, &other).await.status, 404);
    store.set_unreachable(true);
    assert_eq!(cluster.get(1, &format!("/jobs/{THEIRS}")).await.status, 200);
    assert_eq!(cluster.get(1, &other).await.status, 503);
    store.set_unreachable(false);
    cluster.stop().await;
}

#[tokio::test]
async fn what_a_job_manager_was_asked_for_outlives_it() {
    let (mut cluster, flink) = scene().await;
    let job = format!("/jobs/{THEIRS}");
    let begun = cluster.post(0, &format!("{job}/stop"), r#"{ "drain": false }"#).await;
    let trigger = begun.json["request-id"].as_str().unwrap().to_owned();
    let read = format!("/v1{job}/savepoints/{trigger}");
    // That a bad repetition is refused changes nothing.
    let again = json!({ "triggerId": trigger, "drain": "maybe" }).to_string();
    assert_eq!(cluster.post(0, &format!("{job}/stop"), &again).await.status, 400);
    // The JobManager dies before anybody reads the result: it is asked for again, once.
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(0, &read).await.json["status"]["id"], "IN_PROGRESS");
    let done = cluster.get(0, &read).await;
    assert_eq!((&done.json["operation"]["location"], *flink.operations.lock()), (&json!("file:/s"), 2));
    // It dies afterwards: what was said once is said again, also by another dispatcher.
    flink.triggers.lock().clear();
    let address = flink.address.lock().clone();
    cluster.add_dispatcher_before_flink(address).await;
    assert_eq!(cluster.get(1, &read).await.json, done.json);
    assert_eq!(*flink.operations.lock(), 2);
    let unknown = cluster.get(0, &format!("{job}/savepoints/{}", "d".repeat(32))).await;
    assert_eq!((unknown.status, unknown.error()), (404, "not here"));
    cluster.stop().await;
}

/// Flink draws the trigger ids of disposals: one that is asked for again has another one there.
#[tokio::test]
async fn a_disposal_keeps_its_trigger_id() {
    let (cluster, flink) = scene().await;
    let begun = cluster.post(0, "/savepoint-disposal", r#"{ "savepoint-path": "file:/s" }"#).await;
    let read = format!("/savepoint-disposal/{}", begun.json["request-id"].as_str().unwrap());
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(0, &read).await.json["status"]["id"], "IN_PROGRESS");
    assert_eq!(cluster.get(0, &read).await.json["status"]["id"], "COMPLETED");
    flink.triggers.lock().clear();
    assert_eq!(cluster.get(0, &read).await.json["status"]["id"], "COMPLETED", "what was said once is kept");
    assert_eq!(*flink.disposals.lock(), [r#""file:/s""#; 2]);
    let unknown = cluster.get(0, &format!("/savepoint-disposal/{}", "d".repeat(32))).await;
    assert_eq!((unknown.status, unknown.error()), (404, "not here"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_plan_is_made_by_the_cluster_which_does_not_keep_the_jar() {
    let (cluster, flink) = scene().await;
    cluster.node("n1", 2).await;
    let path = format!("/jars/{}/plan", cluster.upload().await);
    let plan = cluster.post(0, &format!("{path}?parallelism=2"), "{}").await;
    assert_eq!(plan.json["plan"]["name"], "parallelism=2", "{}", plan.text);
    assert_eq!(flink.asked.lock().last().unwrap(), "DELETE /jars/1_job.jar");
    let failed = cluster.get(0, &path).await;
    assert_eq!((failed.status, failed.error()), (500, "java.lang.Exception: boom"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_job_that_is_brought_twice_is_taken_twice() {
    let (cluster, flink) = scene().await;
    let request = format!("{{\"jobGraphFileName\":\"flink-jobgraph-{THEIRS}123.bin\"}}");
    let parts = [
        support::http::Part::text("request", &request),
        support::http::Part::file("file_0", "g.bin", b"graph"),
    ];
    for _ in 0..2 {
        let answer = cluster.post_multipart(0, "/v1/jobs", &parts).await;
        assert_eq!(
            (answer.status, &answer.json["jobUrl"]),
            (202, &json!(format!("/jobs/{THEIRS}"))),
            "{}",
            answer.text
        );
    }
    assert_eq!(*flink.submitted.lock(), 2);
    cluster.stop().await;
}

/// A cluster that is away takes the rest of the front nothing.
#[tokio::test]
async fn without_an_answer_of_flink_the_rest_works() {
    let closed = testkit::closed_port();
    let mut cluster = Cluster::start(0).await;
    cluster.add_dispatcher_before_flink(closed.to_string()).await;
    assert_eq!(cluster.get(0, "/jobs").await.json, json!({ "jobs": [] }));
    assert_eq!(cluster.get(0, "/run-async").await.status, 200);
    let answer = cluster.post(0, &format!("/jobs/{THEIRS}/savepoints"), "{}").await;
    assert_eq!(answer.status, 503, "{}", answer.text);
    assert!(answer.error().contains("Flink"), "{}", answer.text);
    cluster.stop().await;
}
