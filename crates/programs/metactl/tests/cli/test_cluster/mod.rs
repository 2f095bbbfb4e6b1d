//! Runs a secured cluster inside the test's process: a replica, a dispatcher and any number of nodes. `metactl` runs as
//! a child process with the administrator's certificate.
//!
//! The nodes have no Java, so no job starts. Tests that run jobs use [`crate::process_cluster`].

mod log;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::Arc,
    time::Duration,
};

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::{Node, NodeConfig, NodeOptions, SandboxConfig};
use kv_client::{EtcdKv, Kv};
use records::{Scope, TxnBuilder, View, commit, keys::PackageKey, record::PackageState};
use replica::Replica;
use serde_json::Value;
use server_runtime::{ByteSize, Shutdown, security::SecurityOptions};
use testkit::{
    Rest,
    pki::{TestCert, TestPki},
};
use tls_kit::Role;

use self::log::Log;
use crate::lone;

/// The longest wait for any condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A free port on 127.0.0.1, the address in the certificates. TLS keeps the clients of other tests out.
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A replica `r1` and a dispatcher `d1`. The test owns any nodes that it starts.
pub(crate) struct TestCluster {
    pub dir: tempfile::TempDir,
    pub replica: Replica,
    /// The administrator's client.
    pub kv: Arc<dyn Kv>,
    pub dispatcher: Dispatcher,
    /// Stops the dispatcher.
    pub shutdown: Shutdown,
    pki: TestPki,
    admin: TestCert,
    log: Log,
}

/// The exit code and the output of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for CommandResult {
    /// Panics if a signal killed the command.
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }
}

impl TestCluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    /// Like [`Self::start`], but `change` edits the dispatcher's options first.
    pub(crate) async fn start_with(change: impl FnOnce(&mut DispatcherOptions)) -> Self {
        let (pki, log) = (TestPki::new(), Log::start());
        // Permits the log line about the disabled sandbox. The string only documents the reason.
        log.faults.runs_without_sandbox("this binary cannot act as a job guard");
        let (dir, replica) = lone::replica_with(|options| {
            options.listen_client = ANY_PORT;
            options.listen_peer = ANY_PORT;
            options.security = security(&pki, &pki.issue("r1", Some(Role::Replica)));
        })
        .await;
        let admin = pki.issue("admin", Some(Role::Admin));
        let dispatcher_cert = pki.issue("d1", Some(Role::Dispatcher));
        let connect_as = |cert: &TestCert| {
            let connect = connector(&pki, cert, &replica);
            connect()
        };
        let kv = connect_as(&admin);
        let dispatcher_kv = connect_as(&dispatcher_cert);
        let config = NodeConfig { security: security(&pki, &dispatcher_cert), ..NodeConfig::default() };
        let shutdown = Shutdown::new();
        let mut options = DispatcherOptions {
            node_name: "d1".into(),
            listen_rest: ANY_PORT,
            web_tmpdir: dir.path().join("spool"),
            // In this mode, nodes are separate processes, so none runs inside the dispatcher.
            single_enable: true,
            // Long enough that the dispatcher cleans up no package, copy or upload during a test.
            icp_grace: Duration::from_secs(600),
            ..DispatcherOptions::default()
        };
        change(&mut options);
        let dispatcher =
            hosting::start(dispatcher_kv, options, config, None, shutdown.clone()).await.unwrap();
        // The dispatcher has a session once it has registered in the store.
        let mut session = dispatcher.session.clone();
        tokio::time::timeout(TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        Self { dir, replica, kv, dispatcher, shutdown, pki, admin, log }
    }

    /// Declares a part of the log lines that the test causes.
    pub(crate) fn injects(&self, text: &str) {
        self.log.faults.injects(text);
    }

    /// Issues a node's certificate. Returns its options, and a function that connects it in the current runtime.
    pub(crate) fn node_setup(&self, name: &str) -> (NodeOptions, impl FnOnce() -> Arc<dyn Kv> + use<>) {
        let cert = self.pki.issue(name, Some(Role::Node));
        let config = NodeConfig {
            security: security(&self.pki, &cert),
            work_dir: self.dir.path().join(name),
            listen_node: Some(ANY_PORT),
            java: "/no/such/java".into(),
            min_free: ByteSize(0),
            sandbox: SandboxConfig { mode: "off".into(), ..SandboxConfig::default() },
            ..NodeConfig::default()
        };
        let options = NodeOptions { name: name.into(), slots: 1, config, ..NodeOptions::default() };
        (options, connector(&self.pki, &cert, &self.replica))
    }

    /// Starts a node with one slot, and waits until it has registered.
    pub(crate) async fn start_node(&self, name: &str) -> (Node, Shutdown) {
        let (options, connect) = self.node_setup(name);
        let shutdown = Shutdown::new();
        let node = Node::start(connect(), options, shutdown.clone()).await.unwrap();
        let mut session = node.session();
        tokio::time::timeout(TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        (node, shutdown)
    }

    /// Returns the path of a file of the package `lib:1.0` on a node's disk.
    pub(crate) fn package_file(&self, node: &str, path: &str) -> PathBuf {
        self.dir.path().join(node).join("icp/lib/1.0").join(path)
    }

    /// The flags with which `metactl` acts as the administrator.
    pub(crate) fn credential(&self) -> String {
        let ca = self.pki.ca_file();
        let TestCert { cert, key } = &self.admin;
        format!("--cacert {} --cert {} --key {}", ca.display(), cert.display(), key.display())
    }

    /// The flags with which the administrator uses the store.
    pub(crate) fn via_store(&self) -> String {
        format!("{} --endpoints {}", self.credential(), self.replica.client_addr())
    }

    /// The flags with which the administrator uses only the dispatcher.
    pub(crate) fn via_dispatcher(&self) -> String {
        format!("{} --dispatcher {}", self.credential(), self.url())
    }

    /// The dispatcher's URL.
    pub(crate) fn url(&self) -> String {
        format!("https://{}", self.dispatcher.rest_address)
    }

    /// The administrator's HTTP client.
    pub(crate) fn http(&self) -> reqwest::Client {
        self.pki.http_client(Some(&self.admin))
    }

    /// The administrator's gRPC connection to the replica.
    pub(crate) fn channel(&self) -> tonic::transport::Channel {
        let url = format!("https://{}", self.replica.client_addr());
        kv_client::etcd::channel(&url, &Default::default(), &self.pki.connector(Some(&self.admin))).unwrap()
    }

    /// The administrator's client of the dispatcher.
    pub(crate) fn rest(&self) -> Rest {
        Rest::with_client(&self.url(), self.http())
    }

    /// Runs a command line as the administrator, with the replica as its endpoint. The line may add `--dispatcher`.
    pub(crate) async fn ctl(&self, line: &str) -> CommandResult {
        let line = format!("{} {line}", self.via_store());
        tokio::task::spawn_blocking(move || run(&line)).await.unwrap()
    }

    /// Runs a command line, asserts that it succeeds with no warning on stderr, and returns its stdout.
    pub(crate) async fn ok(&self, line: &str) -> String {
        let result = self.ctl(line).await;
        // A busy node may not report its disk in time.
        let is_quiet = result.stderr.lines().all(|line| line.starts_with("note: could not check the disks"));
        assert!(result.code == 0 && is_quiet, "{line}: {result:?}");
        result.stdout
    }

    /// Runs a command line with `-o json`, and parses its stdout. The exit code is not checked.
    pub(crate) async fn json(&self, line: &str) -> Value {
        let result = self.ctl(&format!("{line} -o json")).await;
        serde_json::from_str(&result.stdout).unwrap_or_else(|error| panic!("{line}: {error}: {result:?}"))
    }

    /// Runs a command line, and asserts that it exits with `code` and that its stderr contains `message`. Returns its
    /// stdout.
    pub(crate) async fn exits(&self, line: &str, code: i32, message: &str) -> String {
        let result = self.ctl(line).await;
        assert_eq!(result.code, code, "{line}: {result:?}");
        assert!(result.stderr.contains(message), "{line}: {result:?}");
        result.stdout
    }

    /// Runs a command line, asserts only its exit code, and returns its stdout.
    pub(crate) async fn exits_with(&self, line: &str, code: i32) -> String {
        self.exits(line, code, "").await
    }

    /// Writes the record of a package `slow:1` that stays CREATING, because its coordinator is alive but is not working
    /// on it. The record is a copy of that of `lib:1.0`, which must exist.
    pub(crate) async fn add_stuck_package(&self) {
        let template_key = PackageKey { package: "lib:1.0".parse().unwrap() };
        let key = PackageKey { package: "slow:1".parse().unwrap() };
        let view = View::load(&*self.kv, Scope::default().and_key(&template_key)).await.unwrap();
        let mut package = view.get(&template_key).unwrap().unwrap().value;
        package.state = PackageState::Creating;
        package.op = "slow".into();
        package.targets = Vec::new();
        package.coordinator = self.dispatcher.session.borrow().as_ref().unwrap().me.clone();
        let scope = Scope::default().and_key(&key);
        commit(&*self.kv, &scope, |_| {
            Ok(TxnBuilder::new().if_absent(&key).put(&key, &package).returning(()))
        })
        .await
        .unwrap();
    }

    pub(crate) async fn stop(self) {
        self.shutdown.finish(TIMEOUT).await;
        self.replica.shutdown().await;
    }
}

/// Returns the security settings that a process of an installed cluster has.
pub(crate) fn security(pki: &TestPki, cert: &TestCert) -> SecurityOptions {
    SecurityOptions {
        enable: true,
        node_identity: true,
        cert_file: cert.cert.clone(),
        key_file: cert.key.clone(),
        ca_file: pki.ca_file(),
        crl_file: pki.crl_file(),
        ..SecurityOptions::default()
    }
}

/// Returns a function that connects to the replica with `cert`, in the runtime that calls it.
fn connector(pki: &TestPki, cert: &TestCert, replica: &Replica) -> impl FnOnce() -> Arc<dyn Kv> + use<> {
    let (url, connector) = (format!("https://{}", replica.client_addr()), pki.connector(Some(cert)));
    move || Arc::new(EtcdKv::connect_with([url], Default::default(), connector).unwrap()) as Arc<dyn Kv>
}

fn run(line: &str) -> CommandResult {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.args(line.split(' ')).output().unwrap().into()
}

/// Corrupts a file by flipping one bit.
pub(crate) fn corrupt_file(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[0] ^= 1;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644)).unwrap();
    std::fs::write(file, bytes).unwrap();
}

/// Corrupts a file, but keeps its modification time. A node checks its modified files every 30 s, and on a slow machine
/// it would otherwise find the damage before the test does.
pub(crate) fn corrupt_keeping_mtime(file: &Path) {
    let modified = file.metadata().unwrap().modified().unwrap();
    corrupt_file(file);
    std::fs::File::open(file).unwrap().set_modified(modified).unwrap();
}

/// Starts a cluster with the nodes `n1` and `n2`, and creates the package `lib:1.0` from the directory `tree`. The
/// package has `a.jar` with the content "one", and `lib/b.jar` with the content "two".
pub(crate) async fn start_with_package() -> (TestCluster, Vec<(Node, Shutdown)>) {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("n1").await, cluster.start_node("n2").await];
    let tree = cluster.dir.path().join("tree");
    std::fs::create_dir_all(tree.join("lib")).unwrap();
    std::fs::write(tree.join("a.jar"), "one").unwrap();
    std::fs::write(tree.join("lib/b.jar"), "two").unwrap();
    let result = cluster.ctl(&format!("icp create lib:1.0 {}", tree.display())).await;
    assert_eq!(result.code, 0, "{result:?}");
    (cluster, nodes)
}

/// Stops the nodes, and then the rest of the cluster.
pub(crate) async fn stop_all(cluster: TestCluster, nodes: Vec<(Node, Shutdown)>) {
    for (_, shutdown) in nodes {
        shutdown.finish(TIMEOUT).await;
    }
    cluster.stop().await;
}
