//! Checks that three replicas give the same status responses as a dispatcher, and what they still serve after the
//! dispatcher has stopped and after the quorum is lost.

use std::fs;

use futures_util::future::join_all;
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::{Op, PutRequest, RangeRequest, Txn};
use reqwest::Method;
use reqwest::multipart::{Form, Part};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::OwnFaults;
use testkit::own_faults::logs_in;
use testkit::pki::{TestCert, TestPki};
use testkit::sandbox::readable_directory;
use testkit::{Rest, eventually_async, fake_java};
use tls_kit::Role;

use super::{Server, assert_error, send};
use crate::support::{HttpResponse, TIMEOUT};
use testkit::closed_port;

const FAILED_JOB: &str = "00000000000000000000000000000bad";
const WAITING_JOB: &str = "00000000000000000000000000000b16";

struct Cluster {
    /// The dispatcher is connected only to the last replica.
    replicas: Vec<Server>,
    http: reqwest::Client,
    pki: TestPki,
    admin: TestCert,
    dir: TempDir,
    /// Holds the fake `java`.
    programs: TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let dir = readable_directory();
        let programs = readable_directory();
        let pki = TestPki::new();
        let admin = pki.issue("admin", Some(Role::Admin));
        let http = pki.http_client(Some(&admin));
        let members = ["r1", "r2", "r3"].map(|name| (name, closed_port(), closed_port()));
        let initial = members.map(|(name, _, peer)| format!("{name}={peer}")).join(",");
        let replicas = members.map(|(name, client, peer)| {
            let settings = [
                format!("data-dir={}", dir.path().join(name).display()),
                format!("listen.client={client}"),
                format!("listen.peer={peer}"),
                format!("cluster.initial={initial}"),
            ];
            let settings =
                [&settings[..], &pki.secured_settings(name, Role::Replica, &[client, peer])].concat();
            Server::start("replica", &dir, name, format!("https://{client}"), &settings)
        });
        join_all(replicas.iter().map(|replica| replica.ready(&http))).await;
        Self { replicas: replicas.into(), http, pki, admin, dir, programs }
    }

    async fn start_dispatcher(&self) -> Server {
        let (rest, node) = (closed_port(), closed_port());
        let dir = self.dir.path();
        let settings = [
            format!("store.endpoints={}", self.replicas[2].url),
            format!("listen.rest={rest}"),
            format!("listen.node={node}"),
            format!("work-dir={}", dir.join("work").display()),
            format!("engine.process.java={}", fake_java::write(self.programs.path()).display()),
            "dispatcher.slots=2".to_owned(),
            "node.lease=90s".to_owned(),
        ];
        let settings =
            [&settings[..], &self.pki.secured_settings("d1", Role::Dispatcher, &[rest, node])].concat();
        let dispatcher = Server::start("dispatcher", &self.dir, "d1", format!("https://{rest}"), &settings);
        dispatcher.ready(&self.http).await;
        dispatcher
    }

    /// Sends a GET to the first replica.
    async fn get(&self, path: &str) -> HttpResponse<Value> {
        send(self.http.get(self.replicas[0].at(path))).await
    }

    /// Waits until the first replica has exactly `count` watches.
    async fn wait_for_watch_count(&self, count: usize) {
        let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
        eventually_async(TIMEOUT, &line, || async {
            let metrics = self.get("/metrics").await.body;
            if metrics.as_str().unwrap().contains(&line) { Ok(()) } else { Err(String::new()) }
        })
        .await;
    }

    /// Returns whether the first replica runs the thread for status requests, which it starts on first use.
    fn has_status_thread(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.replicas[0].child.id())).unwrap();
        threads
            .flatten()
            .any(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"status\n"))
    }
}

#[tokio::test]
async fn every_replica_responds_like_a_dispatcher_while_it_has_a_quorum() {
    let mut cluster = Cluster::start().await;
    let dispatcher = cluster.start_dispatcher().await;
    submit_runs(&cluster, &dispatcher).await;
    assert!(!cluster.has_status_thread(), "the thread must not start before the first request");
    responses_are_equal(&cluster, &dispatcher).await;
    assert!(cluster.has_status_thread());
    a_remembered_status_needs_the_same_rights(&cluster).await;
    other_requests_name_a_dispatcher(&cluster, &dispatcher).await;
    long_polls_are_limited_and_woken(&cluster, &dispatcher).await;
    reads_see_acknowledged_writes(&cluster, &dispatcher).await;

    // The replicas keep serving without a dispatcher.
    drop(dispatcher);
    assert_eq!(cluster.get("/run-async/a%2Fbad").await.body["run"]["job-state"], "FAILED");
    // The dispatcher had the only copy of the package. Its supervisor process survives the kill and releases the
    // dispatcher's lease, so the package becomes LOST without a wait for the 90 s lease to expire.
    eventually_async(TIMEOUT, "the package is LOST", || async {
        let package = cluster.get("/icp/lib/1.0.0").await.body;
        if package["status"] == "LOST" { Ok(()) } else { Err(package.to_string()) }
    })
    .await;
    a_long_list_is_complete(&cluster).await;

    // Without a quorum, only stale reads succeed.
    cluster.replicas.truncate(1);
    // A replica admits 32 status requests at a time, and each waits for a quorum, so the last of these 120 time out in
    // the queue. The replica must not report that as overload, but as an unavailable store.
    let responses = join_all((0..120).map(|_| cluster.get("/icp/lib/1.0.0"))).await;
    let (queued, admitted): (Vec<_>, Vec<_>) = responses
        .into_iter()
        .partition(|response| response.body.to_string().contains("earlier requests are still waiting"));
    assert!(!queued.is_empty() && queued.iter().all(|response| response.status == 503), "{queued:?}");
    assert!(admitted.len() >= 32, "a replica admits 32 status requests at a time");
    admitted.into_iter().for_each(|response| assert_error(response, 503, "the metastore is unavailable"));
    assert_eq!(cluster.get("/icp/lib/1.0.0?stale=true").await.body["status"], "LOST");
    let faults = OwnFaults::default();
    faults.injects(r#"resource="/run-async/a%2Fbad""#);
    faults.assert_none(&logs_in(cluster.dir.path()));
}

/// Creates a package, a run that fails and a run that waits for slots.
async fn submit_runs(cluster: &Cluster, dispatcher: &Server) {
    let form = Form::new().part("file", Part::text("x").file_name("x.jar"));
    let created = send(cluster.http.put(dispatcher.at("/icp/lib/1.0.0")).multipart(form)).await;
    assert_eq!(created.status, 200, "{created:?}");
    let rest = Rest::with_client(&dispatcher.url, cluster.http.clone());
    let jar = rest.upload("hello.jar", include_bytes!("../../../../../../examples/hello.jar").to_vec()).await;
    // The class `Throw` makes `testkit::fake_java` fail at once. `big` never starts, because the dispatcher has only 2
    // slots. In URLs, `a/bad` is written `a%2Fbad`.
    for (trigger, job, parallelism) in [("a/bad", FAILED_JOB, 1), ("big", WAITING_JOB, 99)] {
        let run = json!({
            "triggerId": trigger, "jobId": job, "jarId": jar, "entryClass": "Throw", "parallelism": parallelism,
            "packages": ["lib:1.0.0"], "labels": {"team": "data"}, "flinkConfiguration": {"db.url": "jdbc:h2:mem"},
        });
        let (status, body) = rest.post("/run-async", &run).await.unwrap();
        assert!(status < 300, "{status} {body}");
    }
    for (path, field) in [("/run-async/a%2Fbad", "completed-at"), ("/run-async/big", "waiting")] {
        eventually_async(TIMEOUT, field, || async {
            let body = rest.get_ok(path).await;
            if body["run"][field].is_null() { Err(body.to_string()) } else { Ok(()) }
        })
        .await;
    }
}

/// Checks the path on which a replica serves a repeated query.
async fn a_remembered_status_needs_the_same_rights(cluster: &Cluster) {
    let url = cluster.replicas[0].at("/run-async/a%2Fbad");
    let with_role = |role: Role| cluster.pki.http_client(Some(&cluster.pki.issue(role.name(), Some(role))));
    for _ in 0..2 {
        assert_eq!(send(cluster.http.get(&url)).await.body["run"]["jobid"], FAILED_JOB);
    }
    assert_error(send(cluster.pki.http_client(None).get(&url)).await, 401, "authentication required");
    assert_error(send(cluster.http.get(&url).bearer_auth("wrong")).await, 401, "invalid");
    assert_error(send(with_role(Role::Node).get(&url)).await, 403, "requires the role viewer");
    let of_viewer = send(with_role(Role::Viewer).get(&url)).await.body;
    assert!(of_viewer["run"]["jobid"] == FAILED_JOB && of_viewer["run"]["code"].is_null(), "{of_viewer}");
}

/// Checks that the replicas and the dispatcher give the same response on every read-only route.
async fn responses_are_equal(cluster: &Cluster, dispatcher: &Server) {
    let found = "/run-async /run-async?limit=1 /run-async?label=team=data&limit=1 /run-async/a%2Fbad /run-async/big \
                 /run-async/a%2Fbad?wait=1m /run-async/big?wait=1ms /run-async/a%2Fbad/history /jobs /v1/jobs/ \
                 /jobs/overview /jobs?state=FAILED /icp /icp/lib /icp/lib/1.0.0 /icp/lib/latest \
                 /icp/lib/1.0.0/refs /nodes /nodes?stale=true";
    // The routes under `/jobs/ID`, separated by commas. The first one is empty: `/jobs/ID` itself.
    let job_routes = ",/status,/execution-result,/exceptions,/config,/jobmanager/config,/history,/creator,/plan,\
                  /metrics,/accumulators,/checkpoints";
    let mut paths: Vec<_> = found.split(' ').map(|path| (path.to_owned(), 200)).collect();
    for job in [FAILED_JOB, WAITING_JOB] {
        paths.extend(job_routes.split(',').map(|route| (format!("/jobs/{job}{route}"), 200)));
    }
    let missing = ["/run-async/none", "/icp/lib/2.0.0", "/nodes/d1/none"].map(|path| (path, 404));
    // An invalid job id, a misspelled parameter, and a future revision.
    let invalid = ["/jobs/xyz", "/icp?stael=true", "/run-async?revision=999999"].map(|path| (path, 400));
    paths.extend(missing.into_iter().chain(invalid).map(|(path, status)| (path.to_owned(), status)));
    paths.push((format!("/jobs/{FAILED_JOB}/checkpoints/config"), 404));
    for ((path, status), replica) in paths.iter().zip(cluster.replicas.iter().cycle()) {
        // A background write may come between the two requests, so retry until the responses are equal.
        let response = eventually_async(TIMEOUT, path, || async {
            let of_replica = comparable(cluster, replica, path).await;
            let of_dispatcher = comparable(cluster, dispatcher, path).await;
            if of_replica == of_dispatcher {
                Ok(of_replica)
            } else {
                Err(format!("{of_replica:?}\n{of_dispatcher:?}"))
            }
        })
        .await;
        assert_eq!(response.status, *status, "{path}: {response:?}");
    }
}

/// The parts of a response that must be equal on a replica and on a dispatcher.
#[derive(Debug, PartialEq)]
struct Comparable {
    status: u16,
    /// The headers that clients use.
    headers: String,
    /// The body without the fields that depend on the clock.
    body: Value,
}

async fn comparable(cluster: &Cluster, server: &Server, path: &str) -> Comparable {
    let response = cluster.http.get(server.at(path)).send().await.unwrap();
    let headers =
        ["content-type", "link", "access-control-allow-origin"].map(|name| response.headers().get(name));
    let (status, headers) = (response.status().as_u16(), format!("{headers:?}"));
    let mut body = response.json().await.unwrap();
    remove_time_fields(&mut body);
    Comparable { status, headers, body }
}

fn remove_time_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| name != "now" && name != "duration");
            fields.values_mut().for_each(remove_time_fields);
        }
        Value::Array(rows) => rows.iter_mut().for_each(remove_time_fields),
        _ => {}
    }
}

/// Checks that a replica rejects writes and unsupported routes with an error that names a dispatcher.
async fn other_requests_name_a_dispatcher(cluster: &Cluster, dispatcher: &Server) {
    for (method, path, status) in [
        (Method::POST, "/run-async".to_owned(), 405),
        (Method::DELETE, "/run-async/big".to_owned(), 405),
        (Method::DELETE, "/icp/lib/1.0.0".to_owned(), 405),
        (Method::PATCH, format!("/jobs/{WAITING_JOB}"), 405),
        (Method::GET, format!("/jobs/{WAITING_JOB}/yarn-cancel"), 501),
        (Method::GET, format!("/jobs/{FAILED_JOB}/attempts/1/stdout"), 501),
        (Method::GET, "/nodes/d1/icp".to_owned(), 501),
        (Method::GET, "/records?select=/node/".to_owned(), 501),
        (Method::GET, "/deployments".to_owned(), 501),
        (Method::GET, "/schedules/nightly".to_owned(), 501),
        (Method::POST, "/jars/upload".to_owned(), 405),
    ] {
        let response = send(cluster.http.request(method, cluster.replicas[0].at(&path)).body("{}")).await;
        assert_error(response, status, &format!("to a dispatcher: {}", dispatcher.url));
    }
    // The rejected requests have not deleted or cancelled the run.
    assert_eq!(cluster.get("/run-async/big").await.body["status"]["id"], "IN_PROGRESS");
    assert_eq!(
        cluster.get("/unknown").await,
        HttpResponse { status: 404, body: json!("404 page not found\n") }
    );
}

/// Checks that a replica accepts at most 128 long polls, and completes them all when the run ends.
async fn long_polls_are_limited_and_woken(cluster: &Cluster, dispatcher: &Server) {
    cluster.wait_for_watch_count(0).await;
    // Each long poll holds one watch.
    let polls = join_all((0..128).map(|_| cluster.get("/run-async/big?wait=5m")));
    let cancel = async {
        cluster.wait_for_watch_count(128).await;
        assert_error(cluster.get("/run-async/big?wait=5m").await, 503, "already serving 128 long polls");
        assert_eq!(cluster.get("/run-async/big").await.status, 200);
        // PATCH cancels the job.
        assert_eq!(
            send(cluster.http.patch(dispatcher.at(&format!("/jobs/{WAITING_JOB}")))).await.status,
            202
        );
    };
    let (responses, ()) = tokio::join!(polls, cancel);
    assert!(responses.iter().all(|response| response.body["status"]["id"] == "COMPLETED"), "{responses:?}");
    cluster.wait_for_watch_count(0).await;
}

/// Checks that a new run is visible at once on the two replicas that the dispatcher is not connected to. At least one
/// of them is a follower.
async fn reads_see_acknowledged_writes(cluster: &Cluster, dispatcher: &Server) {
    let jar = send(cluster.http.get(dispatcher.at("/jars"))).await.body["files"][0]["id"].clone();
    for round in 0..6 {
        let run = json!({ "triggerId": format!("new-{round}"), "jarId": jar, "parallelism": 99 });
        assert!(send(cluster.http.post(dispatcher.at("/run-async")).json(&run)).await.status < 300);
        let url = cluster.replicas[round % 2].at(&format!("/run-async/new-{round}"));
        assert_eq!(send(cluster.http.get(url)).await.status, 200);
    }
}

/// Checks a list that is larger than the handler's buffer, so that the replica streams it while reading it.
async fn a_long_list_is_complete(cluster: &Cluster) {
    let before = cluster.get("/run-async").await.body.as_array().unwrap().len();
    let options = EtcdOptions { call_timeout: TIMEOUT, probe_interval: TIMEOUT, ..EtcdOptions::default() };
    let kv = EtcdKv::connect_with(
        [&cluster.replicas[0].url],
        options,
        cluster.pki.connector(Some(&cluster.admin)),
    )
    .unwrap();
    let run = kv.range(RangeRequest::get("/run/big")).await.unwrap().value.kvs[0].value.clone();
    // Store 2,500 copies of an existing run under new keys.
    for batch in 0..25 {
        let key = |index: usize| format!("/run/{batch:032}{index:032}").into();
        let put =
            |index| Op::Put(PutRequest { key: key(index), value: run.clone(), ..PutRequest::default() });
        kv.txn(Txn { success: (0..100).map(put).collect(), ..Txn::default() }).await.unwrap();
    }
    let response = cluster.http.get(cluster.replicas[0].at("/run-async")).send().await.unwrap();
    assert_eq!(response.content_length(), None, "a streamed response has no length");
    assert_eq!(response.json::<Vec<Value>>().await.unwrap().len(), before + 2500);
}
