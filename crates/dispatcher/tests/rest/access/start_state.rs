//! Tests which savepoints and checkpoints a user may start an application from. The node is a mock; the tests of
//! `jobmaster` cover the real one.

use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use connection_limits::ListenerKind;
use meta_client::Kv;
use meta_types::PutRequest;
use records::keys::NodeKey;
use records::nodes::{Register, register};
use records::record::{Capability, Node, Role};
use records::{Scope, View, commit};
use serde_json::{Value, json};
use tls_kit::{AcceptPolicy, ClientAuth, Tls};

use super::secured::{Secured, assert_response};
use super::teams::record;
use crate::support::{TestResponse, WAIT_TIMEOUT};

pub const SAVEPOINT: &str = "savepoints/savepoint-aaaaaa-0123456789ab";
pub const EXPIRED_JOB: &str = "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee";
pub const ALICES_JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Mocks a node's check of a start path. `/state` is the state directory, and every job can read `/shared`. The path
/// `A+B` stands for a savepoint `A` that references files in `B`. A path that contains `gone` does not exist.
async fn report(Json(query): Json<Value>) -> Json<Value> {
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

async fn list() -> Json<Value> {
    let mut entry = records::pruning::StateEntry::default();
    entry.path = format!("deployments/old/{SAVEPOINT}");
    Json(json!({ "directory": "file:///state", "entries": [entry] }))
}

impl Secured {
    /// Adds a node that only responds to state checks, which a submitter needs to choose an application's job id. The
    /// node accepts no jobs and no packages, so applications stay waiting.
    pub async fn add_state_checker(&self) {
        self.add_flink_node(|node| {
            node.stopping = true;
            node.set_disk_problem(Some("full"));
        })
        .await;
    }

    /// Adds a mock node that advertises Flink and responds to state checks, but runs nothing.
    async fn add_flink_node(&self, change: impl FnOnce(&mut Node)) {
        let Secured { kv, pki, .. } = self;
        let tls = Tls::load(pki.options(Some(&pki.issue("n", Some(tls_kit::Role::Node))))).unwrap();
        let acceptor = tls.acceptor(AcceptPolicy::new("mock", ClientAuth::Required)).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut node =
            View::load(kv, Scope::nodes()).await.unwrap().all::<NodeKey>().unwrap().remove(0).1.value;
        node.roles = vec![Role::Jobmaster];
        node.node_address = Some(listener.local_addr().unwrap().to_string());
        node.slots = 64;
        node.work_dir = Some("of n".into());
        let mut offer = node.offer();
        offer.memory_bytes = 1 << 40;
        offer.cpu_millis = 1_000_000;
        node.set_offer(&offer);
        let mut line = records::record::Capabilities::default();
        line.insert_flink("2.3");
        node.advertise(line);
        node.set_flink_line(Some("2.3"));
        node.advertise(Capability::FLINK_APPLICATIONS);
        change(&mut node);
        let routes = Router::new()
            .route("/state/start", post(report))
            .route("/state/occupied", post(occupied))
            .route("/state/list", post(list));
        tokio::spawn(process_kit::serve::serve_with(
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
pub struct Site {
    pub secured: Secured,
    pub jar: String,
}

impl Site {
    /// Starts a cluster in which alice has a run, and her private team `pay` has the deployment `pay`. Alice and bob are
    /// in the team `ads`.
    pub async fn start() -> Self {
        let secured = Secured::start().await;
        secured.create_team("pay", true, &["alice=submitter"]).await;
        secured.create_team("ads", false, &["alice=submitter", "bob=submitter"]).await;
        let site = Self { jar: secured.upload("admin").await, secured };
        assert_response(&site.submit("bob", json!({ "jobId": EXPIRED_JOB })).await, 503, "omit jobId");
        assert_response(&site.submit("admin", from("/old/s")).await, 503, "no node that could run");
        site.secured.add_flink_node(|_| {}).await;
        assert_response(&site.submit("alice", json!({ "jobId": ALICES_JOB })).await, 200, "");
        assert_response(&site.apply("alice/pay", "pay", json!({})).await, 200, "");
        site
    }

    /// Returns the request for an application run with these fields.
    pub fn run(&self, mut fields: Value) -> Value {
        fields["jarId"] = self.jar.clone().into();
        fields["mode"] = "application".into();
        fields
    }

    pub async fn submit(&self, user: &str, fields: Value) -> TestResponse {
        self.secured.send_json(user, "POST /run-async", &self.run(fields)).await
    }

    pub async fn apply(&self, user: &str, name: &str, fields: Value) -> TestResponse {
        self.secured
            .send_json(user, &format!("PUT /deployments/{name}"), &json!({ "run": self.run(fields) }))
            .await
    }

    /// Submits a run and returns the state directories that its sandbox may read.
    async fn readable(&self, user: &str, mut fields: Value) -> Value {
        let job = format!("{:032x}", rand::random::<u128>());
        fields["jobId"] = job.clone().into();
        assert_response(&self.submit(user, fields).await, 200, "");
        record(&self.secured, &format!("/job/{job}")).await["readable_state"].take()
    }
}

/// Returns the fields of a run that starts from the savepoint at `path`.
fn from(path: &str) -> Value {
    json!({ "savepointPath": path })
}

#[tokio::test]
async fn a_run_starts_only_from_state_that_its_owner_may_read() {
    let site = Site::start().await;
    let of_team = format!("deployments/pay/{SAVEPOINT}");
    let of_alice = format!("runs/{ALICES_JOB}/{SAVEPOINT}");
    for (user, directory) in
        [("alice/pay", &of_team), ("alice", &of_alice), ("alice/ads", &of_alice), ("admin", &of_alice)]
    {
        assert_eq!(
            site.readable(user, from(&format!("/state/{directory}"))).await,
            json!([directory]),
            "{user}"
        );
    }
    assert_eq!(
        site.readable("admin/ads", from("/old/chk-1+/old/shared")).await,
        json!(["/old/chk-1", "/old/shared"])
    );
    for path in ["/shared/s", "s3://bucket/gone"] {
        assert_eq!(site.readable("bob", from(path)).await, Value::Null);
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
        for fields in
            keys.map(|key| json!({ "flinkConfiguration": { key: path } })).into_iter().chain([from(&path)])
        {
            assert_response(&site.submit(user, fields).await, status, cause);
        }
    }
    let exported = site.secured.call("viewer", "GET /records?select=/job/").await;
    assert!(exported.text.contains(ALICES_JOB) && !exported.text.contains(SAVEPOINT), "{}", exported.text);
    site.secured.stop().await;
}

#[tokio::test]
async fn a_request_with_unreadable_state_leaves_the_deployment_unchanged() {
    let site = Site::start().await;
    let directory = format!("deployments/pay/{SAVEPOINT}");
    let secured = &site.secured;
    let path = format!("/state/{directory}");
    assert_response(&site.apply("bob/ads", "ads", from(&path)).await, 403, "belongs to another team");
    assert_response(&site.apply("bob/ads", "ads", json!({})).await, 200, "");
    for action in ["restart?", "resume?", "rollback?to=1&"] {
        let line = |path: &str| format!("POST /deployments/ads/{action}from-savepoint={path}");
        assert_response(&secured.call("admin", &line(&path)).await, 403, "belongs to team pay");
        assert_response(
            &secured.call("bob", &line("/state/deployments/ads/gone")).await,
            400,
            "does not exist",
        );
    }
    assert_eq!(record(secured, "/run-deployment/ads").await["desired"], 1);

    assert_response(&site.apply("alice/pay", "renamed", from(&path)).await, 200, "");
    assert_eq!(
        record(secured, "/run-deployment/renamed").await["state_grants"],
        json!({ &path: [directory] })
    );

    // A member can reapply a deployment with the savepoint that an admin chose, although the member could not choose it.
    assert_response(&site.apply("admin/ads", "moved", from("/old/s")).await, 200, "");
    assert_response(
        &site.apply("bob/ads", "moved", json!({ "savepointPath": "/old/s", "parallelism": 2 })).await,
        200,
        "",
    );
    assert_eq!(
        record(secured, "/run-deployment/moved").await["state_grants"],
        json!({ "/old/s": ["/old/s"] })
    );
    site.secured.stop().await;
}

#[tokio::test]
async fn the_state_of_a_deleted_deployment_stays_with_its_team_when_the_name_is_reused() {
    let site = Site::start().await;
    let mut job = record(&site.secured, &format!("/job/{ALICES_JOB}")).await;
    job["owned_by"] = json!("team:pay");
    job["deployment"] = json!({ "deployment": "old" });
    let (key, value) = (format!("/job/{ALICES_JOB}").into(), job.to_string().into());
    site.secured.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    let path = format!("/state/deployments/old/{SAVEPOINT}");
    assert_response(&site.submit("alice/pay", from(&path)).await, 200, "");
    assert_response(&site.apply("bob/ads", "old", json!({})).await, 200, "");
    assert_response(&site.submit("alice/pay", from(&path)).await, 200, "");
    assert_response(&site.submit("bob/ads", from(&path)).await, 403, "belongs to another team");
    site.secured.stop().await;
}

#[tokio::test]
async fn a_schedules_runs_inherit_its_right_to_read_state() {
    let site = Site::start().await;
    let apply = async |user, fields| {
        site.secured
            .send_json(user, "PUT /schedules/s", &json!({ "cron": "@yearly", "run": site.run(fields) }))
            .await
    };
    let daily = |directory: &str| json!({ "flinkConfiguration": { "execution.savepoint.path": format!("{directory}/${{date}}") } });
    let directory = format!("deployments/pay/{SAVEPOINT}");
    assert_response(
        &apply("bob", from(&format!("/state/{directory}"))).await,
        403,
        "belongs to another team",
    );
    assert_response(&apply("alice/pay", daily("/old")).await, 400, "a path with a placeholder");
    for fields in [daily("/shared"), from("/shared/gone"), from(&format!("/state/{directory}"))] {
        assert_response(&apply("alice/pay", fields).await, 200, "");
    }
    assert_response(&site.secured.call("alice", "POST /schedules/s/trigger").await, 200, "");
    let job = testkit::eventually_async(WAIT_TIMEOUT, "the schedule has a run", || async {
        let schedule = record(&site.secured, "/run-schedule/s").await;
        schedule["history"][0]["job"].as_str().map(str::to_owned).ok_or_else(|| schedule.to_string())
    });
    assert_eq!(
        record(&site.secured, &format!("/job/{}", job.await)).await["readable_state"],
        json!([directory])
    );
    site.secured.stop().await;
}

#[tokio::test]
async fn a_new_deployment_cannot_access_the_state_of_a_deleted_one_with_the_same_name() {
    for fields in [json!({ "mode": "application" }), json!({ "flinkConfiguration": { "engine": "process" } })]
    {
        let site = Site::start().await;
        let mut run = fields.clone();
        let secured = &site.secured;
        let path = format!("/state/deployments/old/{SAVEPOINT}");
        run["jarId"] = site.jar.clone().into();
        assert_response(&site.apply("bob", "old", from(&path)).await, 403, "has no recorded owner");
        assert_response(
            &secured.send_json("bob", "PUT /deployments/old", &json!({ "run": run })).await,
            200,
            "",
        );
        assert_response(&site.submit("bob", from(&path)).await, 403, "has no recorded owner");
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
            let own = format!("old@{}", &job[16..]);
            assert_eq!(record(secured, &format!("/job/{job}")).await["state_name"], own);
            assert_response(
                &site.submit("bob", from(&format!("/state/deployments/{own}/{SAVEPOINT}"))).await,
                200,
                "",
            );
            assert_response(
                &site.submit("bob", json!({ "jobId": EXPIRED_JOB })).await,
                400,
                "has left state",
            );
        }
        site.secured.stop().await;
    }
}

/// This test is here because it needs the mock node with Flink. Without that node, an application gets no TaskManager.
#[tokio::test]
async fn the_console_lists_an_application_in_one_row_with_its_processes() {
    let site = Site::start().await;
    assert_response(&site.submit("bob", json!({ "triggerId": "shown" })).await, 200, "");
    for route in ["GET /ui/runs?submitter=bob", "GET /ui/runs?q=shown"] {
        let listed = || async {
            Some(site.secured.call("bob", route).await.text)
                .filter(|page| page.contains(">taskmanager-1</a>"))
                .ok_or_else(|| route.to_owned())
        };
        let page = testkit::eventually_async(Duration::from_secs(60), "a TaskManager", listed).await;
        assert_eq!(page.matches("<tr id=\"job-").count(), 1, "{route}");
    }
    site.secured.stop().await;
}
