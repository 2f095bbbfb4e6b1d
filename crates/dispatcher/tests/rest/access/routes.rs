//! Walks every route with no credential and with each role. `routes.txt` must list exactly the router's routes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tls_kit::Role;

use super::secured::{FOREIGN_JOB, SUBMITTED_JOB, Secured, assert_response};

/// The users in the order of their privileges, with the word that `routes.txt` uses for each.
const USERS: [(&str, &str); 5] =
    [("", "none"), ("viewer", "viewer"), ("bob", "submitter"), ("alice", "owner"), ("admin", "admin")];

/// The index in [`USERS`] that each `METHOD TEMPLATE` requires.
fn table() -> BTreeMap<String, usize> {
    let row = |line: &str| {
        let [who, method, path] = line.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{line}") };
        (format!("{method} {path}"), USERS.iter().position(|(_, word)| *word == who).unwrap())
    };
    include_str!("routes.txt").lines().filter(|line| !line.starts_with('#')).map(row).collect()
}

/// Reads Flink's routes from the router's `Debug` output, because axum has no other way to list them.
#[allow(deprecated)]
fn flink_routes() -> BTreeSet<String> {
    let text = format!("{:?}", dispatcher::flink_routes::routes());
    let entries: Vec<_> = text.split("fallback_router").next().unwrap().split("RouteId(").skip(1).collect();
    let entries: Vec<_> = entries.iter().map(|entry| entry.split_once("): ").unwrap()).collect();
    let (paths, handlers): (BTreeMap<_, _>, BTreeMap<_, _>) =
        entries.into_iter().partition(|(_, rest)| rest.starts_with('"'));
    let mut routes = BTreeSet::new();
    for (id, path) in paths {
        let path = path.split('"').nth(1).unwrap();
        let allowed =
            handlers[id].split_once("allow_header: Bytes(b\"").unwrap().1.split('"').next().unwrap();
        routes.extend(
            allowed.split(',').filter(|method| *method != "HEAD").map(|method| format!("{method} {path}")),
        );
    }
    routes
}

#[test]
fn every_route_has_an_entry() {
    let mut routes = flink_routes();
    let document: Value = serde_json::from_str(&dispatcher::openapi_json()).unwrap();
    for (path, item) in document["paths"].as_object().unwrap() {
        routes.extend(
            item.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    let listed: BTreeSet<_> = table().into_keys().collect();
    let differing: Vec<_> = routes.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "update routes.txt and src/access/policy.rs: {differing:#?}");
}

/// Creates alice's objects, and returns each route with their ids in its path.
async fn filled_routes(site: &Secured, job: &str) -> Vec<(String, usize)> {
    let jar = site.upload("alice").await;
    assert_response(&site.send_file("alice", "PUT /icp/lib/1.0.0", "a", b"x").await, 200, "READY");
    assert_response(
        &site.submit("alice", FOREIGN_JOB, &jar, json!({ "jobId": "1".repeat(32) })).await,
        200,
        "",
    );
    assert_response(&site.call("alice", "POST /jobs").await, 202, SUBMITTED_JOB);
    assert_response(&site.send(site.request("alice", "PUT /secrets/lib"), "sesame").await, 200, "");
    let run = json!({ "jarId": jar, "programArgsList": ["sesame"], "flinkConfiguration": { "engine": "process" }, "parallelism": 99 });
    assert_response(&site.send_json("alice", "PUT /deployments/lib", &json!({ "run": run })).await, 200, "");
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_response(&site.send_json("alice", "PUT /schedules/lib", &schedule).await, 200, "");
    let fill = |segment: &'_ str| match segment {
        "{jobid}" => job.to_owned(),
        "{jarid}" => jar.clone(),
        "{name}" => "lib".to_owned(),
        "{version}" => "1.0.0".to_owned(),
        "{node}" => "d1".to_owned(),
        "{filename}" => "flink.log".to_owned(),
        _ if segment.starts_with('{') => FOREIGN_JOB.to_owned(),
        _ => segment.to_owned(),
    };
    let filled = |(route, needed): (String, usize)| {
        (
            route
                .replace("profiler/{filename}", "profiler/cpu.html")
                .split('/')
                .map(fill)
                .collect::<Vec<_>>()
                .join("/"),
            needed,
        )
    };
    table().into_iter().map(filled).collect()
}

#[tokio::test]
async fn each_route_admits_exactly_its_roles() {
    let site = Secured::start().await;
    let routes = filled_routes(&site, SUBMITTED_JOB).await;
    let processes = [Some(Role::Node), Some(Role::Replica), Some(Role::Dispatcher), None];
    let processes = processes.map(|role| (role, site.peer_with("alice", role)));
    let before = site.forwarded.lock().len();
    for (line, needed) in &routes {
        for (user, _) in &USERS[..*needed] {
            let response = site.call(user, line).await;
            assert_eq!(
                response.status,
                if user.is_empty() { 401 } else { 403 },
                "{user} {line}: {}",
                response.text
            );
            assert_eq!(response.header("www-authenticate").is_some(), user.is_empty(), "{line}");
            assert!(user.is_empty() || response.error().contains("requires the role "), "{}", response.text);
        }
        for (role, peer) in &processes {
            let is_admitted = line == "POST /promises" && matches!(role, Some(Role::Node | Role::Dispatcher));
            let response = site.send(site.request("", line).extension(peer.clone()), ()).await;
            assert_eq!(response.status, if is_admitted { 400 } else { 403 }, "{role:?} {line}");
        }
        let (user, (method, path)) = (USERS[needed - 1].0, line.split_once(' ').unwrap());
        for spelling in [format!("/v1{path}/"), format!("/proxy/v1{path}")] {
            let request =
                site.request(user, &format!("{method} {spelling}")).header("x-forwarded-prefix", "/proxy");
            let status = site.send(request, ()).await.status;
            assert_eq!(status, if user.is_empty() { 401 } else { 403 }, "{user} {method} {spelling}");
        }
    }
    // The dispatcher and its node poll these themselves.
    let is_poll =
        |line: &String| ["GET /jobs", "GET /config", "GET /jobmanager/config"].contains(&line.as_str());
    assert!(site.forwarded.lock()[before..].iter().all(is_poll), "{:?}", site.forwarded.lock());
    for (line, needed) in &routes {
        for (user, _) in &USERS[*needed..] {
            let response = site.call(user, line).await;
            assert!(![401, 403].contains(&response.status), "{user} {line}: {}", response.text);
        }
    }
    assert!(!site.forwarded.lock().iter().any(|line| line.ends_with("AUTHORIZED")), "a token reached Flink");
    site.stop().await;
}

#[tokio::test]
async fn a_viewer_reads_no_secret_of_a_run() {
    let site = Secured::start().await;
    let routes = filled_routes(&site, &"1".repeat(32)).await;
    let records = "GET /records?select=/run/,/job/".to_owned();
    assert_response(&site.call("viewer", &records).await, 200, r#""created_by":"alice""#);
    for line in routes.iter().filter(|(_, needed)| *needed == 1).map(|(line, _)| line).chain([&records]) {
        let text = site.call("viewer", line).await.text;
        assert!(!text.contains("sesame") && !text.contains("mst_"), "{line}: {text}");
    }
    site.stop().await;
}

#[tokio::test]
async fn probes_are_open_and_metrics_need_a_role() {
    let site = Secured::start().await;
    for line in ["GET /livez", "HEAD /livez", "GET /v1/readyz"] {
        assert!(matches!(site.call("", line).await.status, 200 | 503), "{line}");
    }
    assert_eq!(site.call("", "GET /metrics").await.status, 401);
    assert_eq!(site.call("viewer", "GET /metrics").await.status, 200);
    for (role, line, status) in [
        (Some(Role::Node), "GET /metrics", 200),
        (None, "GET /metrics", 403),
        (Some(Role::Dispatcher), "GET /reconcilers?local=true", 200),
        (Some(Role::Node), "GET /reconcilers?local=true", 403),
    ] {
        let request = site.request("", line).extension(site.peer_with("p", role));
        assert_eq!(site.send(request, ()).await.status, status, "{role:?} {line}");
    }
    site.stop().await;
}

/// CVE-2020-17519, and every other spelling by which a permitted path could reach another route of Flink's.
#[tokio::test]
async fn no_spelling_of_a_path_reaches_another_flink_route() {
    let site = Secured::start().await;
    for (path, status) in [
        ("/assets/../jobs/ID/yarn-cancel", 400),
        ("/assets/%2e%2E/jobs/ID/yarn-cancel", 400),
        ("/taskmanagers/..\\jobs\\ID\\yarn-cancel", 400),
        ("/assets/..;/jobs/ID/yarn-cancel", 400),
        ("/jobs%2FID%2Fyarn-cancel", 400),
        ("//jobs/ID/yarn-cancel", 400),
        ("/jobmanager/logs/..%252f..%252fetc%252fpasswd", 400),
        ("/jobmanager/logs/%2Fetc%2Fpasswd", 400),
        ("/jobmanager/logs/a%00b", 400),
        ("/jobs/ID/%79arn-cancel", 403),
        ("/v1/v1/v1/jobs/ID/yarn-cancel", 403),
        ("/v2/jobs/ID/yarn-cancel", 403),
        ("/a-route-of-a-later-flink", 403),
    ] {
        let response = site.call("bob", &format!("GET {}", path.replace("ID", FOREIGN_JOB))).await;
        assert_eq!(response.status, status, "{path}: {}", response.text);
    }
    assert!(!site.forwarded.lock().iter().any(|line| line.contains("arn-cancel") || line.contains("/logs")));
    for line in ["HEAD /jobs", "PUT /jobs", "OPTIONS /jobs", "DELETE /cluster", "POST /livez"] {
        assert_eq!(
            (site.call("", line).await.status, site.call("bob", line).await.status),
            (401, 403),
            "{line}"
        );
    }
    for line in ["GET /", "GET /main.1f.js", "GET /assets/images/flink.svg"] {
        assert_eq!(
            (site.call("", line).await.status, site.call("viewer", line).await.status),
            (401, 200),
            "{line}"
        );
    }
    site.stop().await;
}

/// Ignite's deserialization advisories: every route that parses a body limits its depth.
#[tokio::test]
async fn deeply_nested_json_is_rejected_on_every_route_that_parses_it() {
    let site = Secured::start().await;
    let nested = format!("{}{}", "[".repeat(20_000), "]".repeat(20_000));
    for (line, field) in [
        ("POST /run-async", "programArgsList"),
        ("POST /run-async", "flinkConfiguration"),
        ("POST /jars/x/run", "flinkConfiguration"),
        ("POST /jars/upload", "x"),
        ("PUT /icp/lib/1", "files"),
    ] {
        let request = site.request("alice", line).header("content-type", "application/json");
        let response = site.send(request, format!("{{\"{field}\":{nested}}}")).await;
        assert_eq!(response.status, 400, "{line}: {}", response.text);
    }
    site.stop().await;
}
