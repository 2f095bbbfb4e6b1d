//! Tests which savepoints and checkpoints a user may start an application from. The node is a mock; the tests of
//! `jobmaster` cover the real one.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use connections::ListenerKind;
use kv_client::Kv;
use kv_types::PutRequest;
use records::keys::NodeKey;
use records::nodes::{Register, register};
use records::record::{Capability, Node, Role};
use records::{Scope, View, commit};
use serde_json::{Value, json};
use tls_kit::{AcceptPolicy, ClientAuth, Tls};

use super::secured::{SecuredCluster, assert_ok, assert_response};
use super::teams::record;
use crate::support::{TestResponse, WAIT_TIMEOUT};

/// The digits `aaaaaa` are the start of the id of the job that wrote the savepoint, [`ALICES_JOB`].
pub(crate) const SAVEPOINT: &str = "savepoints/savepoint-aaaaaa-0123456789ab";
/// A job that has no record any more, but has left state.
pub(crate) const EXPIRED_JOB: &str = "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee";
pub(crate) const ALICES_JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Mocks a node's check of a start path. `/state` is the state directory, and every job can read `/shared`. The path
/// `A+B` stands for a savepoint `A` that references files in `B`. A path that contains `gone` does not exist.
async fn check_start_path(Json(query): Json<Value>) -> Json<Value> {
    let mut paths = query["path"].as_str().unwrap().split('+');
    let name = |path: &str| path.strip_prefix("/state/").unwrap_or(path).to_owned();
    let path = paths.next().unwrap();
    Json(json!({
        "directory": (!path.starts_with("/shared/")).then(|| name(path)),
        "references": Vec::from_iter(paths.map(name)),
        "problem": path.contains("gone").then(|| json!({ "missing": path })),
    }))
}

/// Mocks the check for leftover state: the deleted deployment `old` and the expired job have left some.
async fn occupied(Json(query): Json<Value>) -> Json<bool> {
    Json(query["directory"] == "deployments/old" || query["directory"] == format!("runs/{EXPIRED_JOB}"))
}

/// Mocks the search for the state of earlier deployments. It fails for the name `slow`.
async fn earlier(Json(query): Json<Value>) -> Result<Json<Value>, http::StatusCode> {
    let newest =
        json!({ "directory": "/state", "path": format!("deployments/old/{SAVEPOINT}"), "modified_ms": 1 });
    match query["deployment"].as_str().unwrap() {
        "old" => Ok(Json(json!({ "found": newest }))),
        "slow" => Err(http::StatusCode::GATEWAY_TIMEOUT),
        _ => Ok(Json(json!("absent"))),
    }
}

/// Mocks the listing of the state directory, which has one savepoint of the deleted deployment `old`.
async fn list() -> Json<Value> {
    let entry =
        records::pruning::StateEntry { path: format!("deployments/old/{SAVEPOINT}"), ..Default::default() };
    Json(json!({ "directory": "file:///state", "entries": [entry] }))
}

impl SecuredCluster {
    /// Adds a node that only responds to state checks, which a submitter needs to choose an application's job id. The
    /// node accepts no jobs and no packages, so applications stay waiting.
    pub(crate) async fn add_state_checker(&self) {
        self.add_flink_node(|node| {
            node.stopping = true;
            node.disk_problem = Some("full".to_owned());
        })
        .await;
    }

    /// Adds a mock node that advertises Flink and responds to state checks, but runs nothing.
    async fn add_flink_node(&self, change: impl FnOnce(&mut Node)) {
        let SecuredCluster { kv, pki, .. } = self;
        let tls = Tls::load(pki.options(Some(&pki.issue("n", Some(tls_kit::Role::Node))))).unwrap();
        let acceptor = tls.acceptor(AcceptPolicy::new("mock", ClientAuth::Required)).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Start from a copy of the dispatcher's registration, and give it enough capacity for every test.
        let mut node =
            View::load(kv, Scope::nodes()).await.unwrap().all::<NodeKey>().unwrap().remove(0).1.value;
        node.roles = vec![Role::Jobmaster];
        node.node_address = Some(listener.local_addr().unwrap().to_string());
        node.slots = 64;
        node.work_dir = Some("of n".into());
        let mut offer = node.offer.clone();
        offer.memory_bytes = 1 << 40;
        offer.cpu_millis = 1_000_000;
        node.offer = offer;
        let mut flink = records::record::Capabilities::default();
        flink.insert_flink("2.3");
        node.advertise(flink);
        node.flink_line = Some("2.3".to_owned());
        node.advertise(Capability::FLINK_APPLICATIONS);
        change(&mut node);
        let routes = Router::new()
            .route("/state/start", post(check_start_path))
            .route("/state/occupied", post(occupied))
            .route("/state/earlier", post(earlier))
            .route("/state/list", post(list));
        tokio::spawn(server_runtime::serve::serve_with(
            ListenerKind::Rest,
            listener,
            Some(acceptor),
            routes,
            self.shutdown.token(),
        ));
        let request = Register { name: "n".into(), node, lease: kv.grant(Duration::from_secs(600)).id };
        commit(kv as &dyn Kv, &Scope::registration(), |view| register(view, &request)).await.unwrap();
    }
}

/// A secured cluster with the mock node and an uploaded JAR.
pub(crate) struct StateFixture {
    pub secured: SecuredCluster,
    pub jar: String,
}

impl StateFixture {
    /// Starts a cluster in which alice has a run, and her private team `pay` has the deployment `pay`. Alice and bob are
    /// in the team `ads`.
    pub(crate) async fn start() -> Self {
        let secured = SecuredCluster::start().await;
        secured.create_private_team("pay", &["alice=submitter"]).await;
        secured.create_public_team("ads", &["alice=submitter", "bob=submitter"]).await;
        let fixture = Self { jar: secured.upload("admin").await, secured };
        // A chosen job id and a savepoint need a node that checks the state, and none exists yet.
        assert_response(&fixture.submit("bob", json!({ "jobId": EXPIRED_JOB })).await, 503, "omit jobId");
        assert_response(
            &fixture.submit("admin", from_savepoint("/old/s")).await,
            503,
            "no node that could run",
        );
        assert_response(&fixture.apply("bob", "new", json!({})).await, 503, "--without-state");
        fixture.secured.add_flink_node(|_| {}).await;
        assert_ok(&fixture.submit("alice", json!({ "jobId": ALICES_JOB })).await);
        assert_ok(&fixture.apply("alice/pay", "pay", json!({})).await);
        fixture
    }

    /// Returns the request for an application run with these fields.
    pub(crate) fn run(&self, mut fields: Value) -> Value {
        fields["jarId"] = self.jar.clone().into();
        fields["mode"] = "application".into();
        fields
    }

    pub(crate) async fn submit(&self, user: &str, fields: Value) -> TestResponse {
        self.secured.send_json(user, "POST /run-async", &self.run(fields)).await
    }

    pub(crate) async fn apply(&self, user: &str, name: &str, fields: Value) -> TestResponse {
        self.secured
            .send_json(user, &format!("PUT /deployments/{name}"), &json!({ "run": self.run(fields) }))
            .await
    }

    /// Submits a run and returns the state directories that its sandbox may read.
    async fn readable(&self, user: &str, mut fields: Value) -> Value {
        let job = format!("{:032x}", rand::random::<u128>());
        fields["jobId"] = job.clone().into();
        assert_ok(&self.submit(user, fields).await);
        record(&self.secured, &format!("/job/{job}")).await["readable_state"].take()
    }
}

/// Returns the fields of a run that starts from the savepoint at `path`.
fn from_savepoint(path: &str) -> Value {
    json!({ "savepointPath": path })
}

#[tokio::test]
async fn a_run_starts_only_from_state_that_its_owner_may_read() {
    let fixture = StateFixture::start().await;
    let of_team = format!("deployments/pay/{SAVEPOINT}");
    let of_alice = format!("runs/{ALICES_JOB}/{SAVEPOINT}");
    for (user, directory) in
        [("alice/pay", &of_team), ("alice", &of_alice), ("alice/ads", &of_alice), ("admin", &of_alice)]
    {
        assert_eq!(
            fixture.readable(user, from_savepoint(&format!("/state/{directory}"))).await,
            json!([directory]),
            "{user}"
        );
    }
    // To the mock node, `A+B` is a savepoint `A` that references files in `B`. `/old` is outside the state directory, so
    // only an admin may choose it.
    assert_eq!(
        fixture.readable("admin/ads", from_savepoint("/old/chk-1+/old/shared")).await,
        json!(["/old/chk-1", "/old/shared"])
    );
    // These paths need no entry in the sandbox: every job can read `/shared`, and S3 is not on the node.
    for path in ["/shared/s", "s3://bucket/gone"] {
        assert_eq!(fixture.readable("bob", from_savepoint(path)).await, Value::Null);
    }
    for (user, path, status, cause) in [
        ("bob", format!("/state/{of_team}"), 403, "belongs to another team"),
        ("alice", format!("/state/{of_team}"), 403, "belongs to team pay"),
        ("alice/ads", format!("/state/{of_team}"), 403, "belongs to team pay"),
        ("admin/ads", format!("/state/{of_team}"), 403, "belongs to team pay"),
        ("bob/ads", format!("/state/{of_alice}"), 403, "belongs to user alice"),
        ("bob", "/old/s".into(), 403, "job.sandbox.read-paths"),
        ("alice/pay", "/state/deployments/pay/savepoints".into(), 400, "into which later jobs may write"),
        // An outsider does not learn which files exist.
        ("bob", format!("/state/{of_team}/gone"), 403, "belongs to another team"),
        ("alice/pay", format!("/state/{of_team}/gone"), 400, "does not exist"),
        ("bob", "/shared/gone".into(), 400, "on node n, /shared/gone does not exist"),
        // A job can forge its savepoint's metadata, so referenced files are checked too.
        ("admin", format!("/state/{of_alice}+/state/{of_team}"), 403, "does not have the same owner"),
        ("admin", format!("/state/{of_alice}+/old/shared"), 403, "does not have the same owner"),
        ("admin", format!("/shared/s+/state/{of_alice}"), 403, "does not have the same owner"),
        ("bob", "/shared/s+/old/shared".into(), 403, "refers to files in /old/shared"),
    ] {
        let keys = ["execution.savepoint.path", "execution.state-recovery.path"];
        for fields in keys
            .map(|key| json!({ "flinkConfiguration": { key: path } }))
            .into_iter()
            .chain([from_savepoint(&path)])
        {
            assert_response(&fixture.submit(user, fields).await, status, cause);
        }
    }
    // The paths that a job may read are not exported to viewers.
    let exported = fixture.secured.call("viewer", "GET /records?select=/job/").await;
    assert!(exported.text.contains(ALICES_JOB) && !exported.text.contains(SAVEPOINT), "{}", exported.text);
    fixture.secured.stop().await;
}

#[tokio::test]
async fn a_request_with_unreadable_state_leaves_the_deployment_unchanged() {
    let fixture = StateFixture::start().await;
    let directory = format!("deployments/pay/{SAVEPOINT}");
    let secured = &fixture.secured;
    let path = format!("/state/{directory}");
    assert_response(
        &fixture.apply("bob/ads", "ads", from_savepoint(&path)).await,
        403,
        "belongs to another team",
    );
    assert_ok(&fixture.apply("bob/ads", "ads", json!({})).await);
    for action in ["restart?", "resume?", "rollback?to=1&"] {
        let line = |path: &str| format!("POST /deployments/ads/{action}from-savepoint={path}");
        assert_response(&secured.call("admin", &line(&path)).await, 403, "belongs to team pay");
        assert_response(
            &secured.call("bob", &line("/state/deployments/ads/gone")).await,
            400,
            "does not exist",
        );
    }
    // The rejected requests created no generation.
    assert_eq!(record(secured, "/run-deployment/ads").await["desired"], 1);

    // A deployment of the team that owns the savepoint is accepted, and records which directory it may read.
    assert_ok(&fixture.apply("alice/pay", "renamed", from_savepoint(&path)).await);
    assert_eq!(
        record(secured, "/run-deployment/renamed").await["state_grants"],
        json!({ &path: [directory] })
    );

    // A member can reapply a deployment with the savepoint that an admin chose, although the member could not choose it.
    assert_ok(&fixture.apply("admin/ads", "moved", from_savepoint("/old/s")).await);
    assert_ok(
        &fixture.apply("bob/ads", "moved", json!({ "savepointPath": "/old/s", "parallelism": 2 })).await,
    );
    assert_eq!(
        record(secured, "/run-deployment/moved").await["state_grants"],
        json!({ "/old/s": ["/old/s"] })
    );
    fixture.secured.stop().await;
}

#[tokio::test]
async fn the_state_of_a_deleted_deployment_stays_with_its_team_when_the_name_is_reused() {
    let fixture = StateFixture::start().await;
    // Rewrite alice's job as a job of the team's deleted deployment `old`.
    let mut job = record(&fixture.secured, &format!("/job/{ALICES_JOB}")).await;
    job["owned_by"] = json!("team:pay");
    job["deployment"] = json!({ "deployment": "old" });
    let (key, value) = (format!("/job/{ALICES_JOB}").into(), job.to_string().into());
    fixture.secured.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    let path = format!("/state/deployments/old/{SAVEPOINT}");
    assert_ok(&fixture.submit("alice/pay", from_savepoint(&path)).await);
    // A new deployment must say where it starts. Only users who may read the savepoint are told its path.
    for (user, named) in [("alice/pay", &*path), ("admin", &*path), ("bob/ads", "PATH"), ("bob", "PATH")] {
        assert_response(
            &fixture.apply(user, "old", json!({})).await,
            409,
            &format!("--from-savepoint {named} "),
        );
    }
    assert_response(&fixture.apply("bob", "slow", json!({})).await, 503, "nothing was changed: node n");
    // Another team reuses the name.
    let file = json!({ "run": fixture.run(json!({})) });
    assert_ok(&fixture.secured.send_json("bob/ads", "PUT /deployments/old?without-state=true", &file).await);
    assert_ok(&fixture.submit("alice/pay", from_savepoint(&path)).await);
    assert_response(&fixture.submit("bob/ads", from_savepoint(&path)).await, 403, "belongs to another team");
    fixture.secured.stop().await;
}

#[tokio::test]
async fn a_schedules_runs_inherit_its_right_to_read_state() {
    let fixture = StateFixture::start().await;
    let apply = async |user, fields| {
        fixture
            .secured
            .send_json(user, "PUT /schedules/s", &json!({ "cron": "@yearly", "run": fixture.run(fields) }))
            .await
    };
    let dated_path_in = |directory: &str| {
        json!({
            "flinkConfiguration": { "execution.savepoint.path": format!("{directory}/${{date}}") },
        })
    };
    let directory = format!("deployments/pay/{SAVEPOINT}");
    assert_response(
        &apply("bob", from_savepoint(&format!("/state/{directory}"))).await,
        403,
        "belongs to another team",
    );
    assert_response(&apply("alice/pay", dated_path_in("/old")).await, 400, "a path with a placeholder");
    // A path that every job can read may have a placeholder, and need not exist yet. The last update stays in effect.
    for fields in [
        dated_path_in("/shared"),
        from_savepoint("/shared/gone"),
        from_savepoint(&format!("/state/{directory}")),
    ] {
        assert_ok(&apply("alice/pay", fields).await);
    }
    assert_ok(&fixture.secured.call("alice", "POST /schedules/s/trigger").await);
    let job = testkit::eventually_async(WAIT_TIMEOUT, "the schedule has a run", || async {
        let schedule = record(&fixture.secured, "/run-schedule/s").await;
        schedule["history"][0]["job"].as_str().map(str::to_owned).ok_or_else(|| schedule.to_string())
    });
    assert_eq!(
        record(&fixture.secured, &format!("/job/{}", job.await)).await["readable_state"],
        json!([directory])
    );
    fixture.secured.stop().await;
}

#[tokio::test]
async fn a_new_deployment_cannot_access_the_state_of_a_deleted_one_with_the_same_name() {
    // Reusing the name must give bob no access to the state that `old` has left, whichever engine his deployment uses.
    for fields in [json!({ "mode": "application" }), json!({ "flinkConfiguration": { "engine": "process" } })]
    {
        let fixture = StateFixture::start().await;
        let mut run = fields.clone();
        let secured = &fixture.secured;
        let path = format!("/state/deployments/old/{SAVEPOINT}");
        run["jarId"] = fixture.jar.clone().into();
        assert_response(
            &fixture.apply("bob", "old", from_savepoint(&path)).await,
            403,
            "has no recorded owner",
        );
        assert_ok(
            &secured
                .send_json("bob", "PUT /deployments/old?without-state=true", &json!({ "run": run }))
                .await,
        );
        assert_response(&fixture.submit("bob", from_savepoint(&path)).await, 403, "has no recorded owner");
        for line in ["GET /state?deployment=old", "POST /deployments/old/prune-state"] {
            assert_response(&secured.call("admin", line).await, 200, SAVEPOINT);
            assert_response(&secured.call("bob", line).await, 200, r#""entries":[]"#);
        }
        if fields["mode"] == "application" {
            let job = testkit::eventually_async(WAIT_TIMEOUT, "the deployment has a job", || async {
                let described = secured.call("bob", "GET /deployments/old").await;
                described.json["job"].as_str().map(str::to_owned).ok_or(described.text)
            })
            .await;
            // The new deployment gets its own state directory, named after the second half of its job id.
            let own = format!("old@{}", &job[16..]);
            assert_eq!(record(secured, &format!("/job/{job}")).await["state_name"], own);
            assert_ok(
                &fixture
                    .submit("bob", from_savepoint(&format!("/state/deployments/{own}/{SAVEPOINT}")))
                    .await,
            );
            assert_response(
                &fixture.submit("bob", json!({ "jobId": EXPIRED_JOB })).await,
                400,
                "has left state",
            );
        }
        fixture.secured.stop().await;
    }
}

/// This test is here because it needs the mock node with Flink. Without that node, an application gets no TaskManager.
#[tokio::test]
async fn the_console_lists_an_application_in_one_row_with_its_processes() {
    let fixture = StateFixture::start().await;
    assert_ok(&fixture.submit("bob", json!({ "triggerId": "shown" })).await);
    for route in ["GET /ui/runs?submitter=bob", "GET /ui/runs?q=shown"] {
        let listed = || async {
            Some(fixture.secured.call("bob", route).await.text)
                .filter(|page| page.contains(">taskmanager-1</a>"))
                .ok_or_else(|| route.to_owned())
        };
        let page = testkit::eventually_async(Duration::from_secs(60), "a TaskManager", listed).await;
        assert_eq!(page.matches("<tr id=\"job-").count(), 1, "{route}");
    }
    fixture.secured.stop().await;
}
