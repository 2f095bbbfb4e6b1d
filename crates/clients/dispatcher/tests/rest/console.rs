//! Tests the web console without a browser. `console/tests` has the tests in Chromium.

use std::sync::Arc;

use axum::Router;
use axum::response::Html;
use axum::routing::get;
use kv_client::Kv as _;
use kv_types::PutRequest;
use serde_json::json;

use crate::support::{Cluster, D1, D2, Slots, TestResponse};

const MARKUP: &str = "<img/src=x>";
const BROWSER: [(&str, &str); 1] = [("accept", "text/html,*/*")];

async fn open(cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    crate::support::http::send(&cluster.dispatchers[0].service, "GET", path, headers, Vec::new()).await
}

#[tokio::test]
async fn only_a_browser_is_redirected_to_the_console() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    assert_eq!(open(&cluster, "/", &BROWSER).await.header("location"), Some("/ui/"));
    assert_eq!(cluster.get(D1, "/").await.status, 404);
    let proxied = open(&cluster, "/", &[BROWSER[0], ("x-forwarded-prefix", "/a/b")]).await;
    assert_eq!(proxied.header("location"), Some("/a/b/ui/"));

    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| options.web_console = false).await;
    assert_eq!(cluster.get(D2, "/ui/").await.status, 404);
}

#[tokio::test]
async fn the_console_and_a_proxied_flink_link_to_each_other() {
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let mut cluster = Cluster::without_dispatchers();
    cluster.add_dispatcher_with_flink(listener.local_addr().unwrap().to_string()).await;
    let flink = Router::new().route("/", get(async || Html("<body>Flink</body>")));
    tokio::spawn(async move { axum::serve(listener, flink).await });

    // Only a browser gets a link to the console inserted into Flink's page.
    assert!(open(&cluster, "/", &BROWSER).await.text.starts_with("<body>Flink<a href=\"ui/\""));
    assert_eq!(cluster.get(D1, "/").await.text, "<body>Flink</body>");
    assert!(cluster.get(D1, "/ui/runs").await.text.contains("<a href=\"/\">Flink</a>"));
}

#[tokio::test]
async fn every_page_escapes_users_text_and_stays_below_the_prefix() {
    let mut cluster = Cluster::without_dispatchers();
    // Only an unsecured store shows a dispatcher the keys that users have put.
    cluster.roles = None;
    cluster.add_dispatcher(std::sync::Arc::new(cluster.kv.clone())).await;
    let _node = cluster.add_fake_node("n1", Slots(1)).await;
    // The node has one slot, so the run keeps waiting.
    let request = json!({
        "triggerId": MARKUP, "jarId": cluster.upload().await, "parallelism": 9, "programArgsList": [MARKUP],
        "labels": { "a": MARKUP }, "flinkConfiguration": { "engine": "flink", MARKUP: MARKUP }, "jobId": "1".repeat(32),
    });
    assert_eq!(cluster.post(D1, "/run-async", &request.to_string()).await.status, 200);
    cluster
        .kv
        .put(PutRequest { key: MARKUP.into(), value: MARKUP.into(), ..PutRequest::default() })
        .await
        .unwrap();

    // `MARKUP`, percent-encoded.
    let encoded = "%3Cimg%2Fsrc%3Dx%3E";
    let job = "1".repeat(32);
    for (page, status) in [
        ("runs".to_owned(), 200),
        (format!("runs?q={encoded}&node={encoded}&label={encoded}&since={encoded}"), 200),
        (format!("runs/{encoded}"), 200),
        (format!("runs/x{encoded}"), 404),
        (format!("jobs/{job}"), 200),
        (format!("jobs/{encoded}"), 400),
        (format!("submit?from={job}"), 200),
        (format!("packages?q={encoded}&page=99"), 200),
        (format!("nodes?q={encoded}"), 200),
        ("store".to_owned(), 200),
        (format!("store/key?key={encoded}"), 200),
    ] {
        let response = open(&cluster, &format!("/ui/{page}"), &[("x-forwarded-prefix", "/p")]).await;
        assert_eq!(response.status, status, "{page}: {}", response.text);
        assert!(
            response.text.contains("&lt;img/src") && !response.text.contains(MARKUP),
            "{page}: {}",
            response.text
        );
        assert!(response.header("content-security-policy").unwrap().starts_with("default-src 'none'"));
        // Every attribute that starts with `/` must have the prefix `/p`. The exception `/job/` is a key prefix, not a URL.
        let mut urls = response.text.split("=\"/").skip(1).map(|rest| rest.split('"').next().unwrap());
        assert_eq!(urls.find(|url| !url.starts_with('p') && *url != "job/"), None, "{page}");
    }
}

#[tokio::test]
async fn every_script_that_a_page_needs_is_embedded() {
    let cluster = Cluster::with_dispatchers(1).await;
    let page = cluster.get(D1, "/ui/").await.text;
    // The URL of `main.js` shows under which path the dispatcher serves the assets.
    let directory = page.split('"').find_map(|url| url.strip_suffix("main.js")).unwrap();
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console/assets")).unwrap() {
        let file = file.unwrap();
        let served = cluster.get(D1, &format!("{directory}{}", file.file_name().display())).await;
        assert_eq!(served.text, std::fs::read_to_string(file.path()).unwrap());
    }
}

#[tokio::test]
async fn a_cross_site_link_opens_a_console_page_but_no_api_route() {
    let cluster = Cluster::with_dispatchers(1).await;
    for (path, destination, status) in [
        ("/ui/runs", "document", 200),
        ("/ui/runs", "iframe", 403),
        ("/ui/runs", "empty", 403),
        ("/jobs", "document", 403),
    ] {
        let headers = [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", destination)];
        assert_eq!(open(&cluster, path, &headers).await.status, status, "{path} as {destination}");
    }
}

#[tokio::test]
async fn an_unauthenticated_dispatcher_with_submission_disabled_shows_no_secrets() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let _node = cluster.add_fake_node("n1", Slots(1)).await;
    cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| options.web_submit = false).await;
    let request = json!({ "triggerId": "t", "jarId": cluster.upload().await, "programArgsList": ["sesame"] });
    cluster.post(D1, "/run-async", &request.to_string()).await;
    assert!(cluster.get(D1, "/ui/runs/t").await.text.contains("sesame"));
    assert!(!cluster.get(D2, "/ui/runs/t").await.text.contains("sesame"));
    for page in ["store", "store/key?key=/run/t", "store/leases", "store/alarms", "submit"] {
        assert_eq!(cluster.get(D2, &format!("/ui/{page}")).await.status, 403, "{page}");
    }
}

#[tokio::test]
async fn a_drain_is_started_and_cancelled() {
    let cluster = Cluster::with_dispatchers(1).await;
    let _node = cluster.add_fake_node("n1", Slots(1)).await;
    let service = &cluster.dispatchers[0].service;
    for (method, node, status, drain_records) in [
        ("PUT", "n1", 200, 1),
        // A repeated drain is idempotent.
        ("PUT", "n1", 200, 1),
        ("PUT", "n2", 404, 1),
        // d1 is only a dispatcher, so it has no jobs to drain.
        ("PUT", "d1", 409, 1),
        ("DELETE", "n1", 200, 0),
    ] {
        let path = format!("/nodes/{node}/drain");
        let response = crate::support::http::send(service, method, &path, &[], Vec::new()).await;
        assert_eq!(response.status, status, "{method} {path}");
        assert_eq!(cluster.count("/node-drain/"), drain_records, "{method} {path}");
    }
}

#[tokio::test]
async fn the_overview_shows_a_flink_leader_as_text() {
    let cluster = Cluster::with_dispatchers(1).await;
    let leader =
        include_str!("../../../../domain/records/testdata/flink-leader.json").replace("flink-1", MARKUP);
    let (key, value) = ("/flink-leader/prices".into(), leader.into());
    cluster.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    let page = open(&cluster, "/ui/", &BROWSER).await.text;
    assert!(page.contains("<td>prices</td>") && page.contains("http://&lt;img/src=x&gt;:8081"), "{page}");
    assert_eq!(cluster.get(D1, "/flink-clusters").await.json["clusters"][0]["version"], "2.3.0");
}
