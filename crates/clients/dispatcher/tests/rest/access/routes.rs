//! Tests authorization by calling every route without a credential and with each role. `routes.txt` holds the role that
//! each route requires, and must list exactly the router's routes.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use std::collections::{BTreeMap, BTreeSet};

use records::record::UserRole;
use serde_json::{Value, json};
use tls_kit::Role;

use super::secured::{
    ANONYMOUS, FOREIGN_JOB, SUBMITTED_JOB, SecuredCluster, TOO_MANY_SLOTS, assert_ok, assert_response,
    assert_status,
};
use crate::support::{WAIT_TIMEOUT, hello_jar};

/// The users in ascending order of privilege, each with its access level in `routes.txt`.
const USERS: [(&str, &str); 5] =
    [(ANONYMOUS, "none"), ("viewer", "viewer"), ("bob", "submitter"), ("alice", "owner"), ("admin", "admin")];

/// Access levels, as indexes in [`USERS`].
const OPEN: usize = 0;
const VIEWER: usize = 1;
const ADMIN: usize = 4;

/// Parses `routes.txt`. Maps each `METHOD TEMPLATE` to the index in [`USERS`] of the least privileged user who may call
/// it.
fn required_levels() -> BTreeMap<String, usize> {
    let row = |line: &str| {
        let [who, method, path] = line.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{line}") };
        (format!("{method} {path}"), USERS.iter().position(|(_, word)| *word == who).unwrap())
    };
    include_str!("routes.txt").lines().filter(|line| !line.starts_with('#')).map(row).collect()
}

/// Returns Flink's routes, each as its method and path.
fn flink_routes() -> BTreeSet<String> {
    // The output has two entries for each route: `RouteId(N): "PATH"`, and `RouteId(N): HANDLER`, which lists the
    // methods as `allow_header: Bytes(b"GET,HEAD")`.
    let text = dispatcher::flink_routes_debug();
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
    let listed: BTreeSet<_> = required_levels().into_keys().collect();
    let differing: Vec<_> = routes.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "update routes.txt and src/access/policy.rs: {differing:#?}");
}

/// Creates alice's objects, which are named `lib`. Returns each route, with the objects' ids in its path, and its required
/// level. `job` is the id for `{jobid}`. Bob is the admin of another team.
async fn filled_routes(cluster: &SecuredCluster, job: &str) -> Vec<(String, usize)> {
    cluster.create_public_team("lib", &["alice=admin"]).await;
    cluster.create_private_team("other", &["bob=admin"]).await;
    let jar = cluster.upload("alice").await;
    assert_response(&cluster.send_file("alice", "PUT /icp/lib/1.0.0", "a", b"x").await, 200, "READY");
    // `fill` below puts FOREIGN_JOB into every other parameter, so use it as the trigger id too.
    assert_ok(&cluster.submit("alice", FOREIGN_JOB, &jar, json!({ "jobId": "1".repeat(32) })).await);
    assert_response(&cluster.call("alice", "POST /jobs").await, 202, SUBMITTED_JOB);
    assert_ok(&cluster.send(cluster.request("alice", "PUT /secrets/lib"), "sesame").await);
    let run = json!({
        "jarId": jar, "programArgsList": ["sesame"], "flinkConfiguration": { "engine": "process" },
        "parallelism": TOO_MANY_SLOTS,
    });
    assert_ok(&cluster.send_json("alice", "PUT /deployments/lib", &json!({ "run": run })).await);
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_ok(&cluster.send_json("alice", "PUT /schedules/lib", &schedule).await);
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
    // A viewer may read only log files and HTML profiles. A `{team}` at the end of a path does not become `lib`, so
    // `DELETE /teams/{team}` leaves alice's team in place.
    let filled = |(route, needed): (String, usize)| {
        (
            route
                .replace("profiler/{filename}", "profiler/cpu.html")
                .replace("{team}/", "lib/")
                .split('/')
                .map(fill)
                .collect::<Vec<_>>()
                .join("/"),
            needed,
        )
    };
    required_levels().into_iter().map(filled).collect()
}

#[tokio::test]
async fn each_route_admits_exactly_its_roles() {
    let cluster = SecuredCluster::start().await;
    let routes = filled_routes(&cluster, SUBMITTED_JOB).await;
    // Certificates of cluster processes, and one without a role. Their name `alice` must not give them her rights.
    let processes = [Some(Role::Node), Some(Role::Replica), Some(Role::Dispatcher), None];
    let processes = processes.map(|role| (role, cluster.peer_with("alice", role)));
    let before = cluster.forwarded.lock().len();
    // Users below the required level and process certificates are denied, under every spelling of the path.
    for (line, needed) in routes.iter().filter(|(_, needed)| *needed > OPEN) {
        for (user, _) in &USERS[..*needed] {
            let is_anonymous = *user == ANONYMOUS;
            let response = cluster.call(user, line).await;
            assert_eq!(
                response.status,
                if is_anonymous { 401 } else { 403 },
                "{user} {line}: {}",
                response.text
            );
            assert_eq!(response.header("www-authenticate").is_some(), is_anonymous, "{line}");
            assert!(is_anonymous || response.error().contains("requires the role "), "{}", response.text);
        }
        for (role, peer) in &processes {
            // A process that is admitted gets 400, because the request has no body.
            let is_admitted = line == "POST /promises" && matches!(role, Some(Role::Node | Role::Dispatcher));
            let response = cluster.send(cluster.request(ANONYMOUS, line).extension(peer.clone()), ()).await;
            assert_eq!(response.status, if is_admitted { 400 } else { 403 }, "{role:?} {line}");
        }
        let (user, _) = USERS[needed - 1];
        let is_anonymous = user == ANONYMOUS;
        let (method, path) = line.split_once(' ').unwrap();
        for spelling in [format!("/v1{path}/"), format!("/proxy/v1{path}")] {
            let request =
                cluster.request(user, &format!("{method} {spelling}")).header("x-forwarded-prefix", "/proxy");
            let status = cluster.send(request, ()).await.status;
            assert_eq!(status, if is_anonymous { 401 } else { 403 }, "{user} {method} {spelling}");
        }
    }
    // No denied request reached Flink. The dispatcher and its node poll these three routes themselves.
    let is_poll =
        |line: &String| ["GET /jobs", "GET /config", "GET /jobmanager/config"].contains(&line.as_str());
    assert!(cluster.forwarded.lock()[before..].iter().all(is_poll), "{:?}", cluster.forwarded.lock());
    // Users at or above the required level are admitted.
    for (line, needed) in &routes {
        for (user, _) in &USERS[*needed..] {
            let response = cluster.call(user, line).await;
            assert!(![401, 403].contains(&response.status), "{user} {line}: {}", response.text);
        }
    }
    assert!(
        !cluster.forwarded.lock().iter().any(|line| line.ends_with("AUTHORIZED")),
        "a token reached Flink"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn a_viewer_reads_no_secret_of_a_run() {
    let cluster = SecuredCluster::start().await;
    // This is the job id of the run that `filled_routes` submits.
    let routes = filled_routes(&cluster, &"1".repeat(32)).await;
    let records = "GET /records?select=/run/,/job/".to_owned();
    assert_response(&cluster.call("viewer", &records).await, 200, r#""created_by":"alice""#);
    for line in routes.iter().filter(|(_, needed)| *needed == VIEWER).map(|(line, _)| line).chain([&records])
    {
        let text = cluster.call("viewer", line).await.text;
        // `sesame` is the value of alice's secret and passwords, and `mst_` is the prefix of every token.
        assert!(!text.contains("sesame") && !text.contains("mst_"), "{line}: {text}");
    }
    cluster.stop().await;
}

/// The name of every object that the private team owns. It must appear in no response to an outsider.
const CANARY: &str = "canary";
const CANARY_JOB: &str = "c0ffeec0ffeec0ffeec0ffeec0ffee00";

/// Creates one object of each kind for the private team `vault`, and returns the id of its JAR. The team's run also pins
/// the public package `common`. The user `viewer` is a submitter in `vault`, and bob is the admin of another team.
async fn fill_private_team(cluster: &SecuredCluster) -> String {
    cluster.create_private_team("vault", &["alice=submitter", "viewer=submitter"]).await;
    cluster.create_private_team("other", &["bob=admin"]).await;
    let uploaded = cluster.send_file("alice/vault", "POST /jars/upload", "canary.jar", &hello_jar()).await;
    let jar = uploaded.json["filename"].as_str().unwrap().rsplit('/').next().unwrap().to_owned();
    assert_response(
        &cluster.send_file("alice/vault", "PUT /icp/canary/1.0.0?request=r1", "canary", b"x").await,
        200,
        "READY",
    );
    assert_response(&cluster.send_file("bob", "PUT /icp/common/1.0.0", "a", b"y").await, 200, "READY");
    let fields =
        json!({ "jobId": CANARY_JOB, "packages": ["canary", "common"], "labels": { "app": CANARY } });
    assert_ok(&cluster.submit("alice/vault", CANARY, &jar, fields).await);
    assert_ok(&cluster.send(cluster.request("alice/vault", "PUT /secrets/canary"), "sesame").await);
    let run = json!({
        "jarId": jar, "packages": ["common"], "flinkConfiguration": { "engine": "process" },
        "parallelism": TOO_MANY_SLOTS,
    });
    assert_ok(&cluster.send_json("alice/vault", "PUT /deployments/canary", &json!({ "run": run })).await);
    let schedule = json!({ "cron": "@yearly", "run": run });
    assert_ok(&cluster.send_json("alice/vault", "PUT /schedules/canary", &schedule).await);
    assert_ok(&cluster.send_json("admin", "PUT /quotas/team:vault", &json!({ "waiting": 10 })).await);
    jar
}

#[tokio::test]
async fn no_route_admits_a_member_of_another_team_to_a_private_object() {
    let cluster = SecuredCluster::start().await;
    let jar = fill_private_team(&cluster).await;
    let pages =
        ["runs/{triggerid}", "jobs/{jobid}", "jobs/{jobid}/output", "deployments/{name}", "schedules/{name}"];
    let pages = pages
        .into_iter()
        .chain(["packages/{name}/{version}"])
        .map(|page| (format!("GET /ui/{page}"), VIEWER));
    let mut routes: Vec<_> = pages
        .chain([("GET /flink-clusters/{jobid}/overview".to_owned(), VIEWER)])
        .chain(required_levels())
        .collect();
    let names_object = |route: &str| {
        ["{jobid}", "{jarid}", "{name}", "run-async/{", "runs/{"].iter().any(|part| route.contains(part))
    };
    // `GET /icp/{name}` is a list of versions, which is filtered and not denied. The next test covers it.
    routes.retain(|(route, _)| names_object(route) && route != "GET /icp/{name}");
    // Send the DELETE requests last, because the member's requests really delete the objects.
    routes.sort_by_key(|(route, _)| route.starts_with("DELETE"));
    let fill = |segment: &str| match segment {
        "{jobid}" => CANARY_JOB.to_owned(),
        "{jarid}" => jar.clone(),
        "{name}" | "{triggerid}" => CANARY.to_owned(),
        "{version}" => "1.0.0".to_owned(),
        _ if segment.starts_with('{') => FOREIGN_JOB.to_owned(),
        _ => segment.to_owned(),
    };
    let line = |route: &str| route.split('/').map(fill).collect::<Vec<_>>().join("/");
    // Bob is denied on every route.
    for (route, needed) in &routes {
        for user in ["bob", "bob/other", "bob/vault"] {
            let reason =
                if *needed == ADMIN { "requires the role admin" } else { "belongs to a private team" };
            assert_response(&cluster.call(user, &line(route)).await, 403, reason);
        }
    }
    // Other spellings of the same ids are denied too: upper case, and `%63` for `c`.
    let spelled = format!("GET /v1/jobs/{}/exceptions/", CANARY_JOB.to_uppercase());
    assert_eq!(cluster.call("bob", &spelled).await.status, 403);
    assert_eq!(cluster.call("bob", "GET /deployments/%63anary").await.status, 403);
    assert!(!cluster.forwarded.lock().iter().any(|line| line.contains(CANARY_JOB)));
    // A member of the team is admitted.
    for (route, _) in routes.iter().filter(|(_, needed)| *needed < ADMIN) {
        let response = cluster.call("viewer/vault", &line(route)).await;
        assert!(![401, 403].contains(&response.status), "{route}: {}", response.text);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn no_list_shows_a_private_team_to_a_member_of_another() {
    let cluster = SecuredCluster::start().await;
    let jar = fill_private_team(&cluster).await;
    let manifest = super::teams::record(&cluster, "/icp/unit/canary/1.0.0").await;
    let manifest = format!("/records?select=/icp/manifest/{}", manifest["manifest"].as_str().unwrap());
    // Each of these paths shows one of the team's objects to a member.
    let revealing = [
        "/deployments",
        "/icp",
        "/icp/canary",
        "/icp/common/1.0.0/refs",
        "/jars",
        "/jobs",
        "/jobs/overview",
        "/jobs?submitter=alice",
        "/jobs/overview?team=vault",
        "/metrics",
        "/nodes/d1/icp",
        "/quotas",
        "/records?select=/run/,/run-owner/,/job/,/icp/unit/,/icp/name/",
        "/records?select=/icp/node/",
        "/records?select=/icp/pin/",
        "/records?select=/icp/req/r1",
        &manifest,
        "/records?select=/run-owner/",
        "/records/job-ids?prefix=c",
        "/records/jobs",
        "/records/live",
        "/records/runs?order=newest",
        "/run-async",
        "/run-async?limit=1",
        "/run-async?state=INITIALIZING",
        "/schedules?limit=1",
        "/secrets",
        "/ui/",
        "/ui/deployments",
        "/ui/jars",
        "/ui/nodes/d1",
        "/ui/packages",
        "/ui/packages/common/1.0.0",
        "/ui/quotas",
        "/ui/runs",
        "/ui/runs?q=can",
        "/ui/runs?team=vault",
        "/ui/schedules",
        "/ui/secrets",
        "/ui/submit",
    ];
    let reveals = |text: &str| [CANARY, CANARY_JOB, "team:vault"].iter().any(|word| text.contains(word));
    let without_parameters =
        required_levels().into_keys().filter(|route| route.starts_with("GET") && !route.contains('{'));
    // Skip the long poll for changes.
    let without_parameters = without_parameters.filter(|route| route != "GET /records/changes");
    for line in revealing.iter().map(|path| format!("GET {path}")).chain(without_parameters) {
        let text = cluster.call("bob", &line).await.text;
        // This error only repeats the name in the request.
        let text = text.replace("there is no package canary", "");
        assert!(!reveals(&text), "{line}: {text}");
    }
    // Each of these routes does show the team to a member, so the check above is not vacuous.
    for path in revealing {
        let shown = async || reveals(&cluster.call("viewer", &format!("GET {path}")).await.text);
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        while !shown().await {
            assert!(tokio::time::Instant::now() < deadline, "{path} does not show the team to a member");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }
    assert_status(&cluster.call("bob", "GET /icp/canary/latest").await, 404);
    assert_response(
        &cluster.call("bob", "GET /teams").await,
        200,
        r#""name":"vault","private":true,"role":null,"members":null"#,
    );

    // An outsider's job cannot use the team's JAR, package or secret either, because it could print their content.
    let own = cluster.upload("bob").await;
    assert_response(&cluster.submit("bob", "a", &jar, json!({})).await, 404, "there is no JAR");
    assert_status(&cluster.submit("bob", "b", &own, json!({ "packages": ["canary:1.0.0"] })).await, 404);
    assert_status(&cluster.submit("bob", "c", &own, json!({ "secretEnv": { "A": CANARY } })).await, 403);
    let run = json!({ "run": { "jarId": jar, "flinkConfiguration": { "engine": "process" } } });
    assert_response(&cluster.send_json("bob", "PUT /deployments/d", &run).await, 404, "there is no JAR");

    // `prometheus` is the default of `web.auth.metrics-users`. It gets every team's metrics, but no private object.
    let monitor = cluster.create_token("prometheus", UserRole::Viewer, None).await;
    assert_response(
        &cluster.call(&monitor, "GET /metrics").await,
        200,
        r#"{deployment="canary",team="vault""#,
    );
    assert_response(&cluster.call(&monitor, "GET /metrics").await, 200, r#"{schedule="canary",team="vault""#);
    assert_eq!(cluster.call(&monitor, "GET /deployments/canary").await.status, 403);
    cluster.stop().await;
}

#[tokio::test]
async fn probes_are_open_and_metrics_need_a_role() {
    let cluster = SecuredCluster::start().await;
    for line in ["GET /livez", "HEAD /livez", "GET /v1/readyz"] {
        assert!(matches!(cluster.call(ANONYMOUS, line).await.status, 200 | 503), "{line}");
    }
    assert_eq!(cluster.call(ANONYMOUS, "GET /metrics").await.status, 401);
    assert_eq!(cluster.call("viewer", "GET /metrics").await.status, 200);
    for (role, line, status) in [
        (Some(Role::Node), "GET /metrics", 200),
        (None, "GET /metrics", 403),
        (Some(Role::Dispatcher), "GET /reconcilers?local=true", 200),
        (Some(Role::Node), "GET /reconcilers?local=true", 403),
    ] {
        let request = cluster.request(ANONYMOUS, line).extension(cluster.peer_with("p", role));
        assert_eq!(cluster.send(request, ()).await.status, status, "{role:?} {line}");
    }
    cluster.stop().await;
}

/// Covers CVE-2020-17519, and other path tricks by which a permitted path could reach another Flink route.
#[tokio::test]
async fn no_spelling_of_a_path_reaches_another_flink_route() {
    let cluster = SecuredCluster::start().await;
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
        let response = cluster.call("bob", &format!("GET {}", path.replace("ID", FOREIGN_JOB))).await;
        assert_eq!(response.status, status, "{path}: {}", response.text);
    }
    assert!(
        !cluster.forwarded.lock().iter().any(|line| line.contains("arn-cancel") || line.contains("/logs"))
    );
    // A method or route that the policy does not open to a lower role requires an admin.
    for line in ["HEAD /jobs", "PUT /jobs", "OPTIONS /jobs", "DELETE /cluster", "POST /livez"] {
        assert_eq!(cluster.call(ANONYMOUS, line).await.status, 401, "{line}");
        assert_eq!(cluster.call("bob", line).await.status, 403, "{line}");
    }
    // Every viewer may read the files of Flink's web UI.
    for line in ["GET /", "GET /main.1f.js", "GET /assets/images/flink.svg"] {
        assert_eq!(cluster.call(ANONYMOUS, line).await.status, 401, "{line}");
        assert_eq!(cluster.call("viewer", line).await.status, 200, "{line}");
    }
    cluster.stop().await;
}

/// Every route that parses a body must limit its nesting depth (compare Apache Ignite's deserialization advisories).
#[tokio::test]
async fn deeply_nested_json_is_rejected_on_every_route_that_parses_it() {
    let cluster = SecuredCluster::start().await;
    let nested = format!("{}{}", "[".repeat(20_000), "]".repeat(20_000));
    for (line, field) in [
        ("POST /run-async", "programArgsList"),
        ("POST /run-async", "flinkConfiguration"),
        ("POST /jars/x/run", "flinkConfiguration"),
        ("POST /jars/upload", "x"),
        ("PUT /icp/lib/1", "files"),
    ] {
        let request = cluster.request("alice", line).header("content-type", "application/json");
        let response = cluster.send(request, format!("{{\"{field}\":{nested}}}")).await;
        assert_eq!(response.status, 400, "{line}: {}", response.text);
    }
    cluster.stop().await;
}
