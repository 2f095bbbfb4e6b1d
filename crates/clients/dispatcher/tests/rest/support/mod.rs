//! A test cluster: real dispatchers over an in-memory store, and fake nodes that simulate jobs.

pub(crate) mod fake_node;
pub(crate) mod http;

use std::sync::Arc;
use std::time::Duration;

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::NodeConfig;
use kv_client::Kv;
use kv_client::mem::MemKv;
use kv_client::testing::faulty::Faulty;
use records::testing::{Caller, Roles};
use server_runtime::Shutdown;

pub(crate) use fake_node::FakeNode;
pub(crate) use http::{TestResponse, multipart};

/// The longest time that a test waits for any condition.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A new JAR's package is unreferenced for a moment. On a busy machine, a shorter grace period would remove it.
const GRACE: Duration = Duration::from_secs(3);

/// The first digits of a current RFC 3339 timestamp, to check that a message contains one.
pub(crate) const THIS_CENTURY: &str = "20";

/// The indexes of the dispatchers `d1` and `d2`. A request helper's first argument selects the dispatcher to call.
pub(crate) const D1: usize = 0;
pub(crate) const D2: usize = 1;

pub(crate) const NO_BODY: &str = "";

/// A node's number of job slots. A node with `Slots(0)` stores packages, but runs no job.
pub(crate) struct Slots(pub u32);

/// Dispatchers that share one in-memory store.
pub(crate) struct Cluster {
    pub kv: MemKv,
    pub dispatchers: Vec<Dispatcher>,
    pub shutdown: Shutdown,
    spool: tempfile::TempDir,
    /// Limits the dispatchers to the permissions of their role, and fails the test if the store denied one of their
    /// requests. `None` if the dispatchers may access every key.
    pub roles: Option<Roles>,
}

impl Cluster {
    /// Starts dispatchers `d1..` that run no node.
    pub(crate) async fn with_dispatchers(count: usize) -> Self {
        let mut cluster = Self::without_dispatchers();
        for _ in 0..count {
            cluster.add_dispatcher(Arc::new(cluster.kv.clone())).await;
        }
        cluster
    }

    pub(crate) fn without_dispatchers() -> Self {
        let kv = MemKv::new();
        let roles = Some(Roles::new(kv.clone()));
        Self {
            kv,
            dispatchers: Vec::new(),
            shutdown: Shutdown::new(),
            spool: tempfile::tempdir().unwrap(),
            roles,
        }
    }

    /// Returns a new client of the store, into which a test can inject faults.
    pub(crate) fn faulty_store(&self) -> Arc<Faulty> {
        Arc::new(Faulty::new(self.kv.clone(), []))
    }

    fn restrict(&self, kv: Arc<dyn Kv>) -> Arc<dyn Kv> {
        match &self.roles {
            Some(roles) => roles.restrict(Caller::Dispatcher, kv),
            None => kv,
        }
    }

    /// Adds a dispatcher that accesses the store through `kv`.
    pub(crate) async fn add_dispatcher(&mut self, kv: Arc<dyn Kv>) {
        self.add_dispatcher_with(kv, |_| ()).await;
    }

    /// Adds a dispatcher that proxies the Flink cluster at `address` and runs jobs there by default.
    pub(crate) async fn add_dispatcher_with_flink(&mut self, address: String) {
        self.add_flink_proxy(Arc::new(self.kv.clone()), address).await;
    }

    /// Like [`Self::add_dispatcher_with_flink`], for a dispatcher that accesses the store through `kv`.
    pub(crate) async fn add_flink_proxy(&mut self, kv: Arc<dyn Kv>, address: String) {
        let config = NodeConfig { flink_rest: vec![address], ..NodeConfig::default() };
        self.add(kv, |options| options.restart.engine = "flink".into(), config).await;
    }

    /// Adds a dispatcher whose options `change` has modified.
    pub(crate) async fn add_dispatcher_with(
        &mut self,
        kv: Arc<dyn Kv>,
        change: impl FnOnce(&mut DispatcherOptions),
    ) {
        self.add(kv, change, NodeConfig::default()).await;
    }

    async fn add(
        &mut self,
        kv: Arc<dyn Kv>,
        change: impl FnOnce(&mut DispatcherOptions),
        config: NodeConfig,
    ) {
        let number = self.dispatchers.len() + 1;
        let mut options = DispatcherOptions {
            node_name: format!("d{number}"),
            listen_rest: testkit::own_port(),
            web_tmpdir: self.spool.path().join(format!("d{number}")),
            icp_grace: GRACE,
            ..DispatcherOptions::default()
        };
        disable_node(&mut options);
        change(&mut options);
        let kv = self.restrict(kv);
        let dispatcher = hosting::start(kv, options, config, None, self.shutdown.clone()).await.unwrap();
        let mut session = dispatcher.session.clone();
        tokio::time::timeout(WAIT_TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        self.dispatchers.push(dispatcher);
    }

    /// Adds a dispatcher that also runs a node, and returns its directory. The node stores packages, but has no Java.
    pub(crate) async fn add_hosting_dispatcher(&mut self, name: &str) -> tempfile::TempDir {
        self.add_hosting_dispatcher_with(name, |_| {}).await
    }

    pub(crate) async fn add_hosting_dispatcher_with(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut DispatcherOptions),
    ) -> tempfile::TempDir {
        self.add_hosting_dispatcher_in(tempfile::tempdir().unwrap(), name, NodeConfig::default(), change)
            .await
    }

    /// Like [`Self::add_hosting_dispatcher`], with the state directory `state` and a Flink installation that cannot run.
    pub(crate) async fn add_hosting_dispatcher_with_state(&mut self, name: &str) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let (flink_home, state) = (directory.path().join("flink"), directory.path().join("state"));
        std::fs::create_dir(&state).unwrap();
        std::fs::create_dir_all(flink_home.join("lib")).unwrap();
        for jar in ["flink-dist-2.3.0.jar", "metastore-flink-ha-2.3.jar"] {
            std::fs::write(flink_home.join("lib").join(jar), "").unwrap();
        }
        let config =
            NodeConfig { flink_home, flink_state_dir: state.display().to_string(), ..NodeConfig::default() };
        self.add_hosting_dispatcher_in(directory, name, config, |_| {}).await
    }

    async fn add_hosting_dispatcher_in(
        &mut self,
        directory: tempfile::TempDir,
        name: &str,
        config: NodeConfig,
        change: impl FnOnce(&mut DispatcherOptions),
    ) -> tempfile::TempDir {
        let mut options = DispatcherOptions {
            node_name: name.into(),
            listen_rest: testkit::own_port(),
            web_tmpdir: directory.path().join("spool"),
            slots: 2,
            icp_grace: GRACE,
            secrets_key_file: key_file(self.spool.path()),
            ..DispatcherOptions::default()
        };
        change(&mut options);
        let config = NodeConfig {
            work_dir: directory.path().join("work"),
            listen_node: Some(testkit::own_port()),
            java: "/no/such/java".into(),
            ..config
        };
        assert!(!options.single_enable, "a dispatcher must run a node by default");
        let kv = Arc::new(self.kv.clone());
        let kv = self.restrict(kv);
        let dispatcher = hosting::start(kv, options, config, None, self.shutdown.clone()).await.unwrap();
        let mut session = dispatcher.session.clone();
        tokio::time::timeout(WAIT_TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        self.dispatchers.push(dispatcher);
        directory
    }

    /// Returns the directory in which a dispatcher spools uploads.
    pub(crate) fn spool_of(&self, dispatcher: usize) -> std::path::PathBuf {
        self.spool.path().join(format!("d{}", dispatcher + 1))
    }

    /// Starts a fake node that claims and runs the jobs that are placed on it.
    pub(crate) async fn add_fake_node(&self, name: &str, Slots(slots): Slots) -> FakeNode {
        FakeNode::start(self.kv.clone(), name, slots, self.shutdown.clone()).await
    }

    /// Starts a node that never claims a job.
    pub(crate) async fn add_non_claiming_node(&self, name: &str, Slots(slots): Slots) -> FakeNode {
        FakeNode::start_non_claiming(self.kv.clone(), name, slots, self.shutdown.clone()).await
    }

    /// Uploads examples/hello.jar through the first dispatcher and returns the JAR id.
    pub(crate) async fn upload(&self) -> String {
        self.upload_as("hello.jar", &hello_jar()).await
    }

    /// Uploads `bytes` as a JAR through the first dispatcher and returns the JAR id.
    pub(crate) async fn upload_as(&self, name: &str, bytes: &[u8]) -> String {
        let response =
            self.post_multipart(D1, "/jars/upload", &[http::Part::file("jarfile", name, bytes)]).await;
        assert_eq!(response.status, 200, "{}", response.text);
        let path = response.json["filename"].as_str().unwrap().to_owned();
        path.rsplit('/').next().unwrap().to_owned()
    }

    pub(crate) async fn get(&self, dispatcher: usize, path: &str) -> TestResponse {
        self.send(dispatcher, "GET", path, &[], Vec::new()).await
    }

    pub(crate) async fn delete(&self, dispatcher: usize, path: &str) -> TestResponse {
        self.send(dispatcher, "DELETE", path, &[], Vec::new()).await
    }

    pub(crate) async fn post(&self, dispatcher: usize, path: &str, body: &str) -> TestResponse {
        let headers = [("content-type", "application/json")];
        self.send(dispatcher, "POST", path, &headers, body.as_bytes().to_vec()).await
    }

    pub(crate) async fn post_multipart(
        &self,
        dispatcher: usize,
        path: &str,
        parts: &[http::Part<'_>],
    ) -> TestResponse {
        let (content_type, body) = multipart(parts);
        self.send(dispatcher, "POST", path, &[("content-type", &content_type)], body).await
    }

    pub(crate) async fn send(
        &self,
        dispatcher: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> TestResponse {
        http::send(&self.dispatchers[dispatcher].service, method, path, headers, body).await
    }

    /// Polls a run until it is completed, which means that main() has created its job or has failed.
    pub(crate) async fn until_completed(&self, dispatcher: usize, trigger: &str) -> TestResponse {
        testkit::eventually_async(WAIT_TIMEOUT, "the run completes", || async {
            let response = self.get(dispatcher, &format!("/run-async/{trigger}")).await;
            assert_eq!(response.status, 200, "{}", response.text);
            if response.json["status"]["id"] == "COMPLETED" {
                return Ok(response);
            }
            let job = response.json["run"]["jobid"].as_str().unwrap_or_default();
            Err(format!("{}: {}", response.text, self.record(&format!("/job/{job}"))))
        })
        .await
    }

    /// Calls `poll` until it returns a value. Panics after [`WAIT_TIMEOUT`].
    pub(crate) async fn until<T, F: Future<Output = Option<T>>>(&self, poll: impl Fn() -> F) -> T {
        let poll = || async { poll().await.ok_or_else(|| "not yet".to_owned()) };
        testkit::eventually_async(WAIT_TIMEOUT, "the polled condition holds", poll).await
    }

    /// Calls `condition` until it returns true. Panics after [`WAIT_TIMEOUT`].
    pub(crate) async fn until_true<F: Future<Output = bool>>(&self, condition: impl Fn() -> F) {
        let poll = || async { if condition().await { Ok(()) } else { Err("not yet".to_owned()) } };
        testkit::eventually_async(WAIT_TIMEOUT, "the polled condition holds", poll).await;
    }

    /// Returns the value of a key as text, or an empty string if the key does not exist.
    pub(crate) fn record(&self, key: &str) -> String {
        let snapshot = self.kv.snapshot();
        let found = snapshot.get(key.as_bytes());
        found.map_or_else(String::new, |kv| String::from_utf8_lossy(&kv.value).into_owned())
    }

    /// Counts the keys with a prefix. Skips notices, the keys that tell a node of a changed package, because a node's
    /// notice exists for as long as the node does.
    pub(crate) fn count(&self, prefix: &str) -> usize {
        let all = self.kv.snapshot();
        all.scan(prefix.as_bytes()).filter(|kv| records::packages::noticed_package(kv).is_none()).count()
    }

    /// Stops the dispatchers and nodes.
    pub(crate) async fn stop(self) {
        self.shutdown.finish(Duration::from_secs(5)).await;
    }
}

/// Makes a dispatcher run no node. `single_enable` means that JobMasters run only in separate node processes.
pub(crate) fn disable_node(options: &mut DispatcherOptions) {
    options.single_enable = true;
}

/// Returns the file with the key for secrets in `dir`, and creates it if it is missing.
pub(crate) fn key_file(dir: &std::path::Path) -> std::path::PathBuf {
    let (path, mut keys) = (dir.join("secrets.key"), tls_kit::secrets::KeyRing::default());
    if !path.exists() {
        keys.add().unwrap();
        keys.save(&path).unwrap();
    }
    path
}

/// Returns the bytes of examples/hello.jar.
pub(crate) fn hello_jar() -> Vec<u8> {
    std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar")).unwrap()
}
