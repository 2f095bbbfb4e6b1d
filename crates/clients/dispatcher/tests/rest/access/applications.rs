//! Tests the submission of SQL and Python scripts, the console's filters for deployments, and the proxy to a Flink
//! application's web UI. A *ticket* is a signed URL prefix that gives a browser access to one application's UI.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::stream::{self, StreamExt as _};
use kv_client::Kv as _;
use kv_types::{DeleteRangeRequest, KeyRange, PutRequest};
use records::record::UserRole;
use serde_json::json;
use server_runtime::serve::Peer;
use tls_kit::Role;
use tower::ServiceExt as _;

use super::secured::{ANONYMOUS, SecuredCluster, assert_ok, assert_response, assert_status};
use crate::support::http::Part;
use crate::support::multipart;

const JOB: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn a_script_is_the_same_run_in_any_encoding() {
    let cluster = SecuredCluster::start().await;
    let submit = async |name, bytes: &[u8]| {
        cluster.send_file("alice", "POST /run-async?triggerId=t&mode=application", name, bytes).await
    };
    let utf_16: Vec<u8> = "\u{feff}-- é\r\nx;".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_response(&submit("a.sql", b" \n").await, 400, "a.sql is empty");
    // A ZIP archive with the name of a script is rejected.
    assert_response(&submit("a.py", b"PK\x03\x04\0\0").await, 400, "a.py");
    assert_response(&submit("a.sql", &vec![b'x'; (1 << 20) + 1]).await, 413, "limit of 1048576 bytes");
    // The first encoding creates the run, and the others are idempotent retries. A different script conflicts.
    for bytes in ["-- é\nx;".as_bytes(), "\u{feff}-- é\r\nx;".as_bytes(), &utf_16] {
        assert_ok(&submit("a.SQL", bytes).await);
    }
    assert_status(&submit("a.SQL", b"y;").await, 409);
    cluster.stop().await;
}

#[tokio::test]
async fn a_script_is_shown_escaped_and_only_to_its_owner_and_admins() {
    let cluster = SecuredCluster::start().await;
    let script = b"SELECT '</pre><b>' WITH ('password' = 'sesame')";
    assert_ok(
        &cluster.send_file("alice", "POST /run-async?triggerId=a&mode=application", "a.sql", script).await,
    );
    for (kind, body) in [("deployments", r#"{"run":{}}"#), ("schedules", r#"{"cron":"@yearly","run":{}}"#)] {
        let (content_type, form) =
            multipart(&[Part::text("request", body), Part::file("jarfile", "a.sql", script)]);
        let request =
            cluster.request("alice", &format!("PUT /{kind}/a")).header("content-type", content_type);
        assert_ok(&cluster.send(request, form).await);
    }
    for route in ["deployments", "schedules", "ui/deployments", "ui/schedules", "ui/runs"] {
        let expected =
            if route.starts_with("ui") { "SELECT '&lt;/pre&gt;&lt;b&gt;'" } else { "SELECT '</pre><b>'" };
        for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
            let response = cluster.call(user, &format!("GET /{route}/a")).await;
            assert_ok(&response);
            if sees {
                assert_response(&response, 200, expected);
            }
            assert_eq!(response.text.contains("SELECT"), sees, "{user} {route}");
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_console_filters_deployments() {
    let cluster = SecuredCluster::start().await;
    for name in ["orders", "prices"] {
        let (content_type, form) =
            multipart(&[Part::text("request", r#"{"run":{}}"#), Part::file("jarfile", "a.sql", b"x;")]);
        let request = cluster
            .request("alice", &format!("PUT /deployments/{name}"))
            .header("content-type", content_type);
        assert_ok(&cluster.send(request, form).await);
    }
    // The search ignores case and surrounding spaces, so " RIC" finds `prices`.
    for (query, rows) in
        [("", 2), ("q=+RIC", 1), ("health=pending", 2), ("health=healthy", 0), ("team=ads", 0)]
    {
        let page = cluster.call("alice", &format!("GET /ui/deployments?{query}")).await;
        assert_eq!(page.text.matches("<tr id=\"deployment-").count(), rows, "{query}");
    }
    cluster.stop().await;
}

/// Starts an application whose fake JobManager tries to set a cookie, and echoes each request's URI and headers.
async fn with_hostile_job_manager() -> SecuredCluster {
    let cluster = SecuredCluster::start().await;
    cluster.add_state_checker().await;
    let fields = json!({
        "mode": "application", "jobId": JOB, "parallelism": 1, "flinkConfiguration": {},
    });
    assert_ok(&cluster.submit("alice", "t", &cluster.upload("alice").await, fields).await);
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    // The dispatcher finds an application's JobManager through its leader record, so point that record at the fake.
    let leader = include_str!("../../../../../domain/records/testdata/flink-leader.json")
        .replace("flink-1:8081", &listener.local_addr().unwrap().to_string());
    let echo = async |request: Request| {
        ([("set-cookie", "metastore-token=x")], format!("{} {:?}", request.uri(), request.headers()))
    };
    let endless =
        async || Body::from_stream(stream::iter([Ok::<_, std::io::Error>("line")]).chain(stream::pending()));
    let pairs = async || Json(json!([{ "key": "$internal.application.program-args", "value": "sesame" }]));
    let parameters = async || Json(json!({ "execution-config": { "user-config": { "db": "sesame" } } }));
    let router = Router::new()
        .route("/endless.js", get(endless))
        .route("/jobmanager/config", get(pairs))
        .route("/v1/jobmanager/config", get(pairs))
        .route("/jobs/{job}/jobmanager/config", get(pairs))
        .route("/jobs/{job}/config", get(parameters))
        .fallback(echo);
    tokio::spawn(async move { axum::serve(listener, router).await });
    let (key, value) = (format!("/flink-leader/{JOB}").into(), leader.into());
    cluster.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    // Delete the application's credentials, so that the dispatcher connects to the fake JobManager without TLS.
    let range = KeyRange::prefix("/run-secret/");
    testkit::eventually_async(crate::support::WAIT_TIMEOUT, "a secret is deleted", || async {
        let reply =
            cluster.kv.delete_range(DeleteRangeRequest { range: range.clone(), prev_kv: false }).await;
        if reply.unwrap().value.deleted > 0 { Ok(()) } else { Err("no secret exists".to_owned()) }
    })
    .await;
    cluster
}

#[tokio::test]
async fn an_application_neither_receives_credentials_nor_sets_cookies() {
    let cluster = with_hostile_job_manager().await;
    let opened = cluster.call("viewer", &format!("GET /flink-clusters/{JOB}")).await;
    let ticket = opened.headers["location"].to_str().unwrap().strip_suffix("/index.html").unwrap().to_owned();
    // Three ways to reach the JobManager: the route of the application, a ticket, and the plain job route.
    for (user, root) in
        [("viewer", format!("/flink-clusters/{JOB}")), (ANONYMOUS, ticket.clone()), ("viewer", String::new())]
    {
        let request = cluster
            .request(user, &format!("GET {root}/jobs/{JOB}/plan?a=b"))
            .header("cookie", "proxy=secret");
        let response = cluster.send(request, ()).await;
        // The echo is the URI, followed by the headers in braces.
        assert_response(&response, 200, &format!("/jobs/{JOB}/plan?a=b {{"));
        assert!(
            !response.text.contains("cookie") && !response.text.contains("authorization"),
            "{}",
            response.text
        );
        assert!(!response.headers.contains_key("set-cookie"));
        assert!(
            response.headers["content-security-policy"]
                .to_str()
                .unwrap()
                .starts_with("sandbox allow-scripts")
        );
    }
    // A ticket does not reach `yarn-cancel` (a GET that cancels the job), a route for admins, or an encoded path trick.
    for path in [
        format!("jobs/{JOB}/yarn-%63ancel"),
        "jobmanager/environment".into(),
        "a/%2e%2e/b".into(),
        "a%2Fb".into(),
    ] {
        assert_response(
            &cluster.call(ANONYMOUS, &format!("GET {ticket}/{path}")).await,
            403,
            "is not served here",
        );
    }
    assert_status(&cluster.call(ANONYMOUS, &format!("GET /flink-clusters/{JOB}/config")).await, 401);
    // An altered ticket gets the same error as an expired one.
    assert_response(&cluster.call(ANONYMOUS, &format!("GET {ticket}0/config")).await, 403, "has expired");
    // A browser's CORS preflight succeeds, but a ticket does not authenticate a write.
    assert_status(&cluster.call(ANONYMOUS, &format!("OPTIONS {ticket}/jobmanager/log")).await, 204);
    assert_status(&cluster.call(ANONYMOUS, &format!("POST {ticket}/jobs/{JOB}/stop")).await, 401);
    cluster.stop().await;
}

#[tokio::test]
async fn flinks_settings_are_shown_only_to_users_who_may_change_the_job() {
    let cluster = with_hostile_job_manager().await;
    let of_job = [format!("/jobs/{JOB}/config"), format!("/jobs/{JOB}/jobmanager/config")];
    for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        let ticket = open_ui(&cluster, user, Peer::default()).await.replace("/overview", "");
        let mut requests = Vec::from_iter(of_job.iter().map(|path| (user, format!("GET {path}"))));
        for path in ["/jobmanager/config", "/v1/jobmanager/config", &of_job[0], &of_job[1]] {
            requests.push((user, format!("GET /flink-clusters/{JOB}{path}")));
            requests.push((ANONYMOUS, format!("{ticket}{path}")));
        }
        for (caller, line) in requests {
            let response = cluster.call(caller, &line).await;
            assert_response(&response, 200, if sees { "sesame" } else { "******" });
            assert_eq!(response.text.contains("sesame"), sees, "{user} {line}");
        }
    }
    cluster.stop().await;
}

/// Opens the UI, checks that its ticket works, and returns a request line with the ticket.
async fn open_ui(cluster: &SecuredCluster, user: &str, peer: Peer) -> String {
    let opened =
        cluster.send(cluster.request(user, &format!("GET /flink-clusters/{JOB}")).extension(peer), ()).await;
    let line =
        format!("GET {}", opened.headers["location"].to_str().unwrap().replace("index.html", "overview"));
    assert_ok(&cluster.call(ANONYMOUS, &line).await);
    line
}

/// Waits until the ticket in this request line is rejected as expired.
async fn until_ended(cluster: &SecuredCluster, line: &str) {
    testkit::eventually_async(Duration::from_secs(30), "the ticket ends", || async {
        // Read only the status, because the end of a credential also aborts the body.
        let request = cluster.request(ANONYMOUS, line).body(Body::empty()).unwrap();
        let status = cluster.dispatchers[0].service.clone().oneshot(request).await.unwrap().status();
        if status == 403 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert_response(&cluster.call(ANONYMOUS, line).await, 403, "has expired");
}

#[tokio::test]
async fn a_ticket_expires_with_the_credential_that_opened_it() {
    let cluster = with_hostile_job_manager().await;
    // This token expires in 5 s, so `open_ui` can still use it. The test waits for the expiry at the end.
    let expiring = cluster.create_token("eve", UserRole::Viewer, Some(client_runtime::now_ms() + 5000)).await;
    let expired = open_ui(&cluster, &expiring, Peer::default()).await;
    let revoked = open_ui(&cluster, "viewer", Peer::default()).await;
    let kept = open_ui(&cluster, "bob", Peer::default()).await;
    cluster.revoke("viewer").await;
    until_ended(&cluster, &revoked).await;

    // A ticket names its holder's token. It is invalid without that part, and with another user's.
    let (signed, _) = revoked.split_once("-token-").unwrap();
    let (_, other) = kept.split_once("-token-").unwrap();
    for line in [format!("{signed}/overview"), format!("{signed}-token-{other}")] {
        assert_response(&cluster.call(ANONYMOUS, &line).await, 403, "has expired");
    }

    // Revoking a certificate ends only the tickets that it opened.
    let certificate = cluster.pki.issue("carol", Some(Role::Viewer));
    let mut peer = Peer::default();
    let identity = tls_kit::pki::inspect(&std::fs::read(&certificate.cert).unwrap()).unwrap().remove(0);
    peer.identity = Some(Arc::new(identity));
    let of_certificate = open_ui(&cluster, ANONYMOUS, peer).await;
    let of_other_certificate =
        open_ui(&cluster, ANONYMOUS, cluster.peer_with("dave", Some(Role::Viewer))).await;
    cluster.pki.revoke(&certificate);
    until_ended(&cluster, &of_certificate).await;
    until_ended(&cluster, &expired).await;
    for line in [kept, of_other_certificate] {
        assert_ok(&cluster.call(ANONYMOUS, &line).await);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_ticket_and_a_stream_end_when_their_user_may_no_longer_read_the_job() {
    let cluster = with_hostile_job_manager().await;
    cluster.create_public_team("pay", &["bob=viewer", "carol=viewer", "dave=viewer"]).await;
    assert_ok(&cluster.call("admin", "POST /teams/pay/transfer?from=alice").await);
    // Dave stays in the team, so his ticket must survive every withdrawal below.
    let kept = open_ui(&cluster, ANONYMOUS, cluster.peer_with("dave", Some(Role::Viewer))).await;
    // Each withdrawal ends the access of one user. `viewer` is in no team, and can read only while the team is public.
    for (user, peer, withdrawal) in [
        ("viewer", Peer::default(), "PUT /teams/pay?private=true"),
        ("bob", Peer::default(), "DELETE /teams/pay/members/bob"),
        (ANONYMOUS, cluster.peer_with("carol", Some(Role::Viewer)), "DELETE /teams/pay/members/carol"),
    ] {
        let ticket = open_ui(&cluster, user, peer.clone()).await;
        let mut streams = Vec::new();
        for request in [
            cluster.request(ANONYMOUS, &ticket.replace("overview", "endless.js")),
            cluster.request(user, &format!("GET /flink-clusters/{JOB}/endless.js")).extension(peer),
        ] {
            let response =
                cluster.dispatchers[0].service.clone().oneshot(request.body(Body::empty()).unwrap());
            let mut body = response.await.unwrap().into_body().into_data_stream();
            assert_eq!(body.next().await.unwrap().unwrap(), "line");
            streams.push(body);
        }
        assert_ok(&cluster.call("admin", withdrawal).await);
        assert_response(&cluster.call(ANONYMOUS, &ticket).await, 403, "has expired");
        for mut body in streams {
            let end = tokio::time::timeout(crate::support::WAIT_TIMEOUT, body.next()).await.unwrap();
            assert!(end.unwrap().unwrap_err().to_string().contains("private team"), "{withdrawal}");
        }
    }
    assert_ok(&cluster.call(ANONYMOUS, &kept).await);
    cluster.stop().await;
}
