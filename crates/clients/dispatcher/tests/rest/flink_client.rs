//! Tests how a dispatcher connects to Flink: credentials, path prefixes, `http_proxy`, and `run-application`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Json, Redirect};
use axum::routing::{delete, get, post};
use http::{StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::http::Part;
use crate::support::{Cluster, D1, NO_BODY, Slots};

const JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// The JARs on the fake JobManager.
type Jars = Arc<Mutex<Vec<Value>>>;

/// Starts a dispatcher for a fake Flink that is served below `/flink` and requires `user:s3cret`.
async fn start_with_flink_version(version: &'static str) -> (Cluster, Jars) {
    let upload = async |State(jars): State<Jars>, mut form: axum::extract::Multipart| {
        let name = form.next_field().await.unwrap().unwrap().file_name().unwrap().to_owned();
        jars.lock().push(json!({ "id": "1_a.jar", "name": name }));
        Json(json!({ "filename": "/tmp/1_a.jar" }))
    };
    // Echoes the JAR id, the query and the body in place of an application id.
    let run = async |Path(id): Path<String>, uri: Uri, body: String| {
        (StatusCode::ACCEPTED, Json(json!({ "applicationid": [id, uri.query(), body] })))
    };
    let authenticate = async |request: Request, next: Next| match request.headers().get("authorization") {
        // `user:s3cret` in Base64.
        Some(value) if value == "Basic dXNlcjpzM2NyZXQ=" => next.run(request).await,
        _ => StatusCode::UNAUTHORIZED.into_response(),
    };
    let jars = Jars::default();
    let flink = Router::new()
        .route("/config", get(Json(json!({ "flink-version": version }))))
        .route("/jobmanager/config", get(Json(json!([]))))
        .route("/down", get((StatusCode::BAD_GATEWAY, "<html>")))
        .route("/old", get(Redirect::to("/flink/new?a=1")))
        .route("/jobs", post((StatusCode::ACCEPTED, Json(json!({ "jobUrl": format!("/jobs/{JOB}") })))))
        .route("/jobs/{job}/savepoints", post(async |body: String| body))
        .route("/jars", get(async |State(jars): State<Jars>| Json(json!({ "files": *jars.lock() }))))
        .route("/jars/upload", post(upload))
        .route("/jars/{id}", delete(async |State(jars): State<Jars>| Json(jars.lock().pop())))
        .route("/jars/{id}/run-application", post(run))
        .layer(from_fn(authenticate))
        .with_state(jars.clone());
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let url = format!("http://user:s3cret@{}/flink/", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().nest("/flink", flink)).await });
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(url).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    (cluster, jars)
}

#[tokio::test]
async fn forwarded_requests_use_the_configured_credentials_and_the_dispatchers_prefix() {
    let (cluster, _) = start_with_flink_version("2.3.0").await;
    // The client's own credentials, `other:x`, must be replaced by the configured ones.
    let headers = [("authorization", "Basic b3RoZXI6eA=="), ("x-forwarded-prefix", "/m")];
    // Flink redirects to `/flink/new`. The dispatcher replaces Flink's prefix with the client's, `/m`.
    let moved = cluster.send(D1, "GET", "/old", &headers, vec![]).await;
    assert_eq!((moved.status, moved.header("location")), (303, Some("/m/new?a=1")));
    let submitted = cluster.send(D1, "POST", "/jobs", &headers, vec![]).await;
    assert_eq!((submitted.status, submitted.json), (202, json!({ "jobUrl": format!("/m/jobs/{JOB}") })));
    // `/down` imitates a reverse proxy in front of a JobManager that is down.
    let down = cluster.get(D1, "/down").await;
    assert!(down.status == 503 && down.error().contains("a proxy returned 502"), "{}", down.text);
    // The dispatcher adds a trigger id to a savepoint request, even after a byte order mark. The fake echoes the body.
    let savepoint = cluster.post(D1, &format!("/jobs/{JOB}/savepoints"), "\u{feff}{}").await;
    assert!(savepoint.json["triggerId"].is_string(), "{}", savepoint.text);
    cluster.stop().await;
}

#[tokio::test]
async fn an_error_does_not_reveal_the_password() {
    let closed = testkit::closed_port();
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(format!("http://user:s3cret@{closed}")).await;
    for response in [cluster.get(D1, "/config").await, cluster.post(D1, "/jobs", NO_BODY).await] {
        assert!(
            response.text.contains(&closed.to_string()) && !response.text.contains("s3cret"),
            "{response:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn run_application_uploads_a_jar_to_flink_once_and_deletes_it_with_the_original() {
    let (cluster, jars) = start_with_flink_version("2.3.0").await;
    let jar = cluster.upload().await;
    for _ in 0..2 {
        let run = cluster.post(D1, &format!("/jars/{jar}/run-application?parallelism=2"), "{}").await;
        assert_eq!(
            (run.status, run.json),
            (202, json!({ "applicationid": ["1_a.jar", "parallelism=2", "{}"] }))
        );
    }
    assert_eq!(jars.lock().len(), 1);
    assert_eq!(cluster.delete(D1, &format!("/jars/{jar}")).await.status, 200);
    cluster.until_true(|| async { jars.lock().is_empty() }).await;
    // Like Flink, the dispatcher returns 500 for a run of an unknown JAR.
    assert_eq!(cluster.post(D1, &format!("/jars/{jar}/run-application"), NO_BODY).await.status, 500);
    cluster.stop().await;
}

#[tokio::test]
async fn http_proxy_is_ignored() {
    let closed = testkit::closed_port();
    let environment = [
        "no_proxy=",
        "NO_PROXY=",
        &format!("http_proxy=http://{closed}"),
        &format!("HTTP_PROXY=http://{closed}"),
    ];
    // The test runs in a child process with this environment, and the parent returns here.
    if !testkit::in_own_process("flink_client::http_proxy_is_ignored", &environment) {
        return;
    }
    // The request uses both of the dispatcher's HTTP clients: the one for Flink and the one for nodes.
    let (cluster, _) = start_with_flink_version("2.3.0").await;
    let run = cluster.post(D1, &format!("/jars/{}/run-application", cluster.upload().await), NO_BODY).await;
    assert_eq!(run.status, 202, "{}", run.text);
    cluster.stop().await;
}

#[tokio::test]
async fn an_unsupported_operation_reports_the_specific_reason_when_flink_is_configured() {
    let (cluster, jars) = start_with_flink_version("1.20.5").await;
    let jar = cluster.upload().await;
    // Flink 1.20 has no `run-application`, so the JAR must not be uploaded there.
    let old = cluster.post(D1, &format!("/jars/{jar}/run-application"), NO_BODY).await;
    assert!(old.status == 501 && old.error().contains("the cluster runs 1.20.5"), "{}", old.text);
    assert!(jars.lock().is_empty());
    // A job that runs as a process cannot take a savepoint, even though a Flink cluster is configured.
    let settings = Part::text("flinkConfiguration", r#"{"engine": "process"}"#);
    let parts = [Part::text("triggerId", "T1"), Part::text("jarId", &jar), settings];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &parts).await.status, 200);
    let job = cluster.until_completed(D1, "T1").await.json["run"]["jobid"].as_str().unwrap().to_owned();
    let savepoint = cluster.post(D1, &format!("/jobs/{job}/savepoints"), "{}").await;
    assert!(savepoint.error().contains("runs as a process"), "{}", savepoint.text);
    // Like Flink, the dispatcher responds to this obsolete mode with 308 and names the new route.
    let stop = cluster.send(D1, "PATCH", &format!("/jobs/{job}?mode=STOP"), &[], vec![]).await;
    assert!(stop.status == 308 && stop.error().contains("jobs/:jobId/stop"), "{}", stop.text);
    cluster.stop().await;
}
