//! The fixture for access tests: dispatchers with `security.enable`, a mock of Flink, and users with tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Json, Response};
use dispatcher::{Dispatcher, DispatcherOptions};
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use jobmaster::NodeConfig;
use kv_client::mem::MemKv;
use kv_client::testing::faulty::Faulty;
use kv_client::{Kv, Snapshot};
use kv_types::PutRequest;
use parking_lot::Mutex;
use records::commit;
use records::record::UserRole;
use records::testing::{Caller, Roles};
use records::tokens::{self, NewToken, Secret};
use serde_json::{Value, json};
use server_runtime::Shutdown;
use server_runtime::serve::Peer;
use testkit::pki::TestPki;
use tls_kit::Role;

use crate::support::http::{Part, send_request};
use crate::support::{TestResponse, WAIT_TIMEOUT, disable_node, hello_jar, key_file, multipart};

/// The job that the mock accepts with `POST /jobs`.
pub(crate) const SUBMITTED_JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
/// A job that exists on the mock, but was not submitted through a dispatcher.
pub(crate) const FOREIGN_JOB: &str = "ffffffffffffffffffffffffffffffff";

/// The user of a request without a token.
pub(crate) const ANONYMOUS: &str = "";
/// A parallelism that fits on no node, so that a run keeps waiting.
pub(crate) const TOO_MANY_SLOTS: u32 = 99;

/// The method and path of each request that reached Flink, with ` AUTHORIZED` if it had a credential.
pub(crate) type Forwarded = Arc<Mutex<Vec<String>>>;

/// A secured cluster. Requests go to its first dispatcher.
pub(crate) struct SecuredCluster {
    pub kv: MemKv,
    pub pki: TestPki,
    pub dispatchers: Vec<Dispatcher>,
    pub forwarded: Forwarded,
    pub directory: tempfile::TempDir,
    /// The address of the Flink mock.
    pub flink: String,
    tokens: BTreeMap<&'static str, String>,
    pub shutdown: Shutdown,
    roles: Roles,
}

impl SecuredCluster {
    /// Creates the cluster without a dispatcher. The users are `viewer`, `admin`, and the submitters `alice` and `bob`.
    pub(crate) async fn without_dispatchers() -> Self {
        let forwarded = Forwarded::default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let flink = listener.local_addr().unwrap().to_string();
        let mock = Router::new().fallback(mock_flink).with_state(forwarded.clone());
        tokio::spawn(async move { axum::serve(listener, mock).await });
        let kv = MemKv::new();
        let mut cluster = Self {
            roles: Roles::new(kv.clone()),
            kv,
            pki: TestPki::new(),
            dispatchers: Vec::new(),
            forwarded,
            directory: tempfile::tempdir().unwrap(),
            flink,
            tokens: BTreeMap::new(),
            shutdown: Shutdown::new(),
        };
        for (name, role) in
            [("viewer", "viewer"), ("alice", "submitter"), ("bob", "submitter"), ("admin", "admin")]
        {
            let token = cluster.create_token(name, role.parse().unwrap(), None).await;
            cluster.tokens.insert(name, token);
        }
        cluster
    }

    /// Starts a cluster with one dispatcher, which also hosts a node and so can store packages.
    pub(crate) async fn start() -> Self {
        let mut cluster = Self::without_dispatchers().await;
        cluster.add_dispatcher_with(Arc::new(cluster.kv.clone()), enable_node).await;
        cluster
    }

    /// Returns a new client of the store, into which a test can inject faults.
    pub(crate) fn faulty_store(&self) -> Arc<Faulty> {
        Arc::new(Faulty::new(self.kv.clone(), []))
    }

    /// Adds a dispatcher that runs no node.
    pub(crate) async fn add_dispatcher(&mut self, kv: Arc<dyn Kv>) {
        self.add_dispatcher_with(kv, |_| ()).await;
    }

    /// Adds a dispatcher whose options `change` has modified. It runs no node, unless `change` calls [`enable_node`].
    pub(crate) async fn add_dispatcher_with(
        &mut self,
        kv: Arc<dyn Kv>,
        change: impl FnOnce(&mut DispatcherOptions),
    ) {
        let name = format!("d{}", self.dispatchers.len() + 1);
        let directory = self.directory.path().join(&name);
        let mut options = DispatcherOptions {
            listen_rest: ([127, 0, 0, 1], 0).into(),
            web_tmpdir: directory.join("spool"),
            slots: 1,
            node_name: name.clone(),
            ..DispatcherOptions::default()
        };
        disable_node(&mut options);
        options.restart.engine = "flink".into();
        options.secrets_key_file = key_file(self.directory.path());
        change(&mut options);
        let mut config = NodeConfig {
            work_dir: directory.join("work"),
            listen_node: Some(([127, 0, 0, 1], 0).into()),
            java: "/no/such/java".into(),
            flink_rest: vec![format!("http://{}", self.flink)],
            ..NodeConfig::default()
        };
        config.sandbox.mode = "off".into();
        let certificate = self.pki.issue(&name, Some(Role::Dispatcher));
        let security = &mut config.security;
        security.cert_file = certificate.cert;
        security.key_file = certificate.key;
        security.ca_file = self.pki.ca_file();
        security.enable = true;
        security.crl_file = self.pki.crl_file();
        let kv = self.roles.restrict(Caller::Dispatcher, kv);
        let dispatcher = hosting::start(kv, options, config, None, self.shutdown.clone()).await.unwrap();
        let mut session = dispatcher.session.clone();
        tokio::time::timeout(WAIT_TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        self.dispatchers.push(dispatcher);
    }

    pub(crate) async fn create_token(
        &self,
        name: &str,
        role: UserRole,
        expires_at_ms: Option<u64>,
    ) -> String {
        let now_ms = 1;
        let mut request = NewToken::new(Secret::from_random(rand::random()), name, role, now_ms);
        request.expires_at_ms = expires_at_ms;
        request.is_additional = true;
        commit(&self.kv, &tokens::scope_of(name), |view| tokens::create(view, &request)).await.unwrap();
        request.secret.expose().to_owned()
    }

    pub(crate) async fn revoke(&self, name: &str) {
        commit(&self.kv, &tokens::scope_of(name), |view| tokens::revoke(view, name, None)).await.unwrap();
    }

    pub(crate) fn token(&self, user: &str) -> &str {
        &self.tokens[user]
    }

    /// Builds a request from `line`, which is `METHOD PATH`. `user` is a user's name, a token, or [`ANONYMOUS`].
    /// `USER/TEAM` sends the request on behalf of a team.
    pub(crate) fn request(&self, user: &str, line: &str) -> http::request::Builder {
        let (method, path) = line.split_once(' ').unwrap();
        let (user, team) = user.split_once('/').map_or((user, None), |(user, team)| (user, Some(team)));
        let mut request = Request::builder().method(method).uri(path);
        if let Some(team) = team {
            request = request.header("x-metastore-team", team);
        }
        match self.tokens.get(user).map_or(user, String::as_str) {
            ANONYMOUS => request,
            token => request.header("authorization", format!("Bearer {token}")),
        }
    }

    /// Returns the connection of a client that has presented a certificate.
    pub(crate) fn peer_with(&self, name: &str, role: Option<Role>) -> Peer {
        let pem = std::fs::read(self.pki.issue(name, role).cert).unwrap();
        Peer {
            is_tls: true,
            identity: Some(Arc::new(tls_kit::pki::inspect(&pem).unwrap().remove(0))),
            ..Peer::default()
        }
    }

    pub(crate) async fn send(&self, request: http::request::Builder, body: impl Into<Body>) -> TestResponse {
        let response = send_request(&self.dispatchers[0].service, request.body(body.into()).unwrap()).await;
        // A rejected request never yields. A long series of them would starve the dispatcher's probe of the store, and
        // the dispatcher would assume an outage.
        tokio::task::yield_now().await;
        response
    }

    /// Sends `METHOD PATH` without a body.
    pub(crate) async fn call(&self, user: &str, line: &str) -> TestResponse {
        self.send(self.request(user, line), ()).await
    }

    pub(crate) async fn send_file(&self, user: &str, line: &str, name: &str, bytes: &[u8]) -> TestResponse {
        let (content_type, body) = multipart(&[Part::file("jarfile", name, bytes)]);
        self.send(self.request(user, line).header("content-type", content_type), body).await
    }

    pub(crate) async fn send_json(&self, user: &str, line: &str, body: &Value) -> TestResponse {
        self.send(self.request(user, line).header("content-type", "application/json"), body.to_string()).await
    }

    /// Creates a team whose objects only its members and admins can read. `members` are `NAME=ROLE`.
    pub(crate) async fn create_private_team(&self, name: &str, members: &[&str]) {
        self.create_team(name, true, members).await;
    }

    /// Creates a team whose objects every viewer can read. `members` are `NAME=ROLE`.
    pub(crate) async fn create_public_team(&self, name: &str, members: &[&str]) {
        self.create_team(name, false, members).await;
    }

    async fn create_team(&self, name: &str, is_private: bool, members: &[&str]) {
        assert_ok(&self.call("admin", &format!("PUT /teams/{name}?private={is_private}")).await);
        for (member, role) in members.iter().map(|member| member.rsplit_once('=').unwrap()) {
            let line =
                format!("PUT /teams/{name}/members/{}?role={role}", records::keys::encode_segment(member));
            assert_ok(&self.call("admin", &line).await);
        }
    }

    /// Uploads a JAR and returns its id.
    pub(crate) async fn upload(&self, user: &str) -> String {
        let response = self.send_file(user, "POST /jars/upload", "hello.jar", &hello_jar()).await;
        assert_eq!(response.status, 200, "{}", response.text);
        response.json["filename"].as_str().unwrap().rsplit('/').next().unwrap().to_owned()
    }

    /// Submits a run that stays in progress, because no node has enough slots. `fields` are added to the request.
    /// Its arguments and its setting `db.password` contain the password `sesame`.
    pub(crate) async fn submit(&self, user: &str, trigger: &str, jar: &str, fields: Value) -> TestResponse {
        let mut body = json!({
            "triggerId": trigger, "jarId": jar, "parallelism": TOO_MANY_SLOTS, "programArgsList": ["--password", "sesame"],
            "flinkConfiguration": { "engine": "process", "db.password": "sesame" },
        });
        body.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap_or_default());
        self.send_json(user, "POST /run-async", &body).await
    }

    /// Writes a record directly to the store.
    pub(crate) async fn put(&self, key: &str, record: &Value) {
        let (key, value) = (key.to_owned().into(), record.to_string().into());
        self.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }

    /// Simulates a restore: restarts on a new store with the snapshot's records, except leased ones such as registrations
    /// and sessions. The tests of the start scripts check that a real restore drops those too.
    pub(crate) async fn restore(&mut self, backup: &Snapshot) {
        std::mem::replace(&mut self.shutdown, Shutdown::new()).finish(WAIT_TIMEOUT).await;
        self.dispatchers.clear();
        self.kv = MemKv::new();
        self.roles = Roles::new(self.kv.clone());
        for record in backup.iter().filter(|record| record.lease == 0) {
            let (key, value) = (record.key.clone(), record.value.clone());
            self.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
        }
        self.add_dispatcher_with(Arc::new(self.kv.clone()), allow_any_auth_failures).await;
    }

    pub(crate) async fn stop(self) {
        self.shutdown.finish(WAIT_TIMEOUT).await;
    }
}

/// Makes a dispatcher also run a node, which can store packages.
pub(crate) fn enable_node(options: &mut DispatcherOptions) {
    options.single_enable = false;
}

/// Turns off the limit on failed authentications.
pub(crate) fn allow_any_auth_failures(options: &mut DispatcherOptions) {
    options.auth_max_failures = 0;
}

#[track_caller]
pub(crate) fn assert_ok(response: &TestResponse) {
    assert_status(response, 200);
}

#[track_caller]
pub(crate) fn assert_status(response: &TestResponse, status: u16) {
    assert_eq!(response.status, status, "{}", response.text);
}

/// Asserts a status, and that the body contains `text`.
#[track_caller]
pub(crate) fn assert_response(response: &TestResponse, status: u16, text: &str) {
    assert!(
        response.status == status && response.text.contains(text),
        "{}: {}",
        response.status,
        response.text
    );
}

async fn mock_flink(State(forwarded): State<Forwarded>, request: Request) -> Response {
    let line = format!("{} {}", request.method(), request.uri().path());
    let has_token =
        request.headers().get("cookie").is_some_and(|cookie| cookie.to_str().unwrap().contains("mst_"));
    let leak = if has_token || request.headers().contains_key("authorization") { " AUTHORIZED" } else { "" };
    let is_repeated = forwarded.lock().contains(&line);
    forwarded.lock().push(format!("{line}{leak}"));
    let _ = axum::body::to_bytes(request.into_body(), usize::MAX).await;
    match line.as_str() {
        "GET /jobs" => Json(json!({ "jobs": [{ "id": FOREIGN_JOB, "status": "RUNNING" }] })).into_response(),
        "POST /jobs" if is_repeated => (
            StatusCode::INTERNAL_SERVER_ERROR,
            Json(json!({ "errors": ["DuplicateJobSubmissionException"] })),
        )
            .into_response(),
        "POST /jobs" => (StatusCode::ACCEPTED, Json(json!({ "jobUrl": format!("/jobs/{SUBMITTED_JOB}") })))
            .into_response(),
        "GET /jobmanager/logs/endless.log" => {
            let first = stream::iter([Ok::<_, std::io::Error>(Bytes::from("line\n"))]);
            Body::from_stream(first.chain(stream::pending())).into_response()
        }
        _ => Json(json!({ "flink-version": "1.20.5" })).into_response(),
    }
}
