//! Tests the admission of scripts, and what passes between a caller and a Flink application.

use axum::Router;
use axum::extract::Request;
use meta_client::Kv as _;
use meta_types::{DeleteRangeRequest, KeyRange, PutRequest};
use serde_json::json;

use super::secured::{Secured, assert_response};

const JOB: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn a_script_is_the_same_run_however_it_was_saved() {
    let site = Secured::start().await;
    let submit = async |name, bytes: &[u8]| {
        site.send_file("alice", "POST /run-async?triggerId=t&mode=application", name, bytes).await
    };
    let utf_16: Vec<u8> = "\u{feff}-- é\r\nx;".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_response(&submit("a.sql", b" \n").await, 400, "a.sql is empty");
    assert_response(&submit("a.py", b"PK\x03\x04\0\0").await, 400, "a.py");
    assert_response(&submit("a.sql", &vec![b'x'; (1 << 20) + 1]).await, 413, "limit of 1048576 bytes");
    for bytes in ["-- é\nx;".as_bytes(), "\u{feff}-- é\r\nx;".as_bytes(), &utf_16] {
        assert_response(&submit("a.SQL", bytes).await, 200, "");
    }
    assert_response(&submit("a.SQL", b"y;").await, 409, "");
    site.stop().await;
}

/// Starts an application whose JobManager sets a cookie, and responds with the request that it got.
async fn with_hostile_job_manager() -> Secured {
    let site = Secured::start().await;
    let fields = json!({ "mode": "application", "jobId": JOB, "parallelism": 1, "flinkConfiguration": {} });
    assert_response(&site.submit("alice", "t", &site.upload("alice").await, fields).await, 200, "");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let leader = include_str!("../../../../records/testdata/flink-leader.json")
        .replace("flink-1:8081", &listener.local_addr().unwrap().to_string());
    let echo = async |request: Request| {
        ([("set-cookie", "metastore-token=x")], format!("{} {:?}", request.uri(), request.headers()))
    };
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(echo)).await });
    let (key, value) = (format!("/flink-leader/{JOB}").into(), leader.into());
    site.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    // Without its credentials, the dispatcher does not use TLS.
    let range = KeyRange::prefix("/run-secret/");
    let deleted = async {
        while site
            .kv
            .delete_range(DeleteRangeRequest { range: range.clone(), prev_kv: false })
            .await
            .unwrap()
            .value
            .deleted
            == 0
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::support::PATIENCE, deleted).await.unwrap();
    site
}

#[tokio::test]
async fn an_application_neither_gets_nor_sets_a_credential() {
    let site = with_hostile_job_manager().await;
    let opened = site.call("viewer", &format!("GET /flink-clusters/{JOB}")).await;
    let ticket = opened.headers["location"].to_str().unwrap().strip_suffix("/index.html").unwrap().to_owned();
    for (user, root) in
        [("viewer", format!("/flink-clusters/{JOB}")), ("", ticket.clone()), ("viewer", String::new())]
    {
        let request =
            site.request(user, &format!("GET {root}/jobs/{JOB}/plan?a=b")).header("cookie", "proxy=secret");
        let response = site.send(request, ()).await;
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
    for path in [
        format!("jobs/{JOB}/yarn-%63ancel"),
        "jobmanager/environment".into(),
        "a/%2e%2e/b".into(),
        "a%2Fb".into(),
    ] {
        assert_response(&site.call("", &format!("GET {ticket}/{path}")).await, 403, "is not served here");
    }
    assert_response(&site.call("", &format!("GET /flink-clusters/{JOB}/config")).await, 401, "");
    assert_response(&site.call("", &format!("GET {ticket}0/config")).await, 403, "has expired");
    assert_response(&site.call("", &format!("OPTIONS {ticket}/jobmanager/log")).await, 204, "");
    assert_response(&site.call("", &format!("POST {ticket}/jobs/{JOB}/stop")).await, 401, "");
    site.stop().await;
}
