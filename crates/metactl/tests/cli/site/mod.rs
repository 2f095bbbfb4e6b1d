//! A secured cluster in one process: a replica, a dispatcher and nodes. `metactl` runs as a process, with the
//! administrator's certificate. No job starts here: [`crate::runs`] has real processes for that.

mod log;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::{HostConfig, Node, NodeOptions, SandboxConfig};
use meta_client::{EtcdKv, Kv};
use meta_replica::Replica;
use process_kit::{ByteSize, Shutdown, security::SecurityOptions};
use records::{Scope, Steps, View, carry_out, keys::UnitKey, record::UnitState};
use serde_json::Value;
use testkit::{
    Rest,
    pki::{TestCert, TestPki},
};
use tls_kit::Role;

use self::log::Log;
use crate::lone;

/// Longest wait for any condition.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The certificates are for 127.0.0.1. TLS keeps the clients of other tests out.
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

pub struct Site {
    pub dir: tempfile::TempDir,
    pub replica: Replica,
    /// The administrator's client.
    pub kv: Arc<dyn Kv>,
    pub dispatcher: Dispatcher,
    pub shutdown: Shutdown,
    pki: TestPki,
    admin: TestCert,
    _log: Log,
}

/// What a command did.
#[derive(Debug)]
pub struct Did {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Site {
    pub async fn start() -> Self {
        let (pki, log) = (TestPki::new(), Log::start());
        log.faults.runs_without_sandbox("this binary cannot act as a job guard");
        let (dir, replica) = lone::replica_with(|options| {
            (options.listen_client, options.listen_peer) = (ANY_PORT, ANY_PORT);
            options.security = security(&pki, &pki.issue("r1", Some(Role::Replica)));
        })
        .await;
        let (admin, cert) = (pki.issue("admin", Some(Role::Admin)), pki.issue("d1", Some(Role::Dispatcher)));
        let [kv, own_kv] = [&admin, &cert].map(|cert| connector(&pki, cert, &replica)());
        let host = HostConfig { security: security(&pki, &cert), ..HostConfig::default() };
        let shutdown = Shutdown::new();
        let options = DispatcherOptions {
            node_name: "d1".into(),
            listen_rest: ANY_PORT,
            web_tmpdir: dir.path().join("spool"),
            single_enable: true,
            icp_grace: Duration::from_secs(600),
            ..DispatcherOptions::default()
        };
        let dispatcher = Dispatcher::start(own_kv, options, host, shutdown.clone()).await.unwrap();
        let mut session = dispatcher.session.clone();
        tokio::time::timeout(PATIENCE, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        Self { dir, replica, kv, dispatcher, shutdown, pki, admin, _log: log }
    }

    /// Issues a node's certificate. Returns its options, and a function that connects it in the current runtime.
    pub fn node_setup(&self, name: &str) -> (NodeOptions, impl FnOnce() -> Arc<dyn Kv> + use<>) {
        let cert = self.pki.issue(name, Some(Role::Node));
        let host = HostConfig {
            security: security(&self.pki, &cert),
            work_dir: self.dir.path().join(name),
            listen_node: Some(ANY_PORT),
            java: "/no/such/java".into(),
            min_free: ByteSize(0),
            sandbox: SandboxConfig { mode: "off".into(), ..SandboxConfig::default() },
            ..HostConfig::default()
        };
        let options = NodeOptions { name: name.into(), slots: 1, host, ..NodeOptions::default() };
        (options, connector(&self.pki, &cert, &self.replica))
    }

    pub async fn node(&self, name: &str) -> (Node, Shutdown) {
        let ((options, connect), end) = (self.node_setup(name), Shutdown::new());
        let node = Node::start(connect(), options, end.clone()).await.unwrap();
        let mut session = node.session();
        tokio::time::timeout(PATIENCE, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        (node, end)
    }

    pub fn file(&self, node: &str, path: &str) -> PathBuf {
        self.dir.path().join(node).join("icp/lib/1.0").join(path)
    }

    /// The flags with which `metactl` acts as the administrator.
    pub fn credential(&self) -> String {
        let (ca, TestCert { cert, key }) = (self.pki.ca_file(), &self.admin);
        format!("--cacert {} --cert {} --key {}", ca.display(), cert.display(), key.display())
    }

    /// The flags with which the administrator uses the store.
    pub fn via_store(&self) -> String {
        format!("{} --endpoints {}", self.credential(), self.replica.client_addr())
    }

    /// The flags with which the administrator uses only the dispatcher.
    pub fn via_dispatcher(&self) -> String {
        format!("{} --dispatcher {}", self.credential(), self.url())
    }

    /// The dispatcher's URL.
    pub fn url(&self) -> String {
        format!("https://{}", self.dispatcher.rest_address)
    }

    /// The administrator's HTTP client.
    pub fn http(&self) -> reqwest::Client {
        self.pki.http_client(Some(&self.admin))
    }

    /// The administrator's client of the dispatcher.
    pub fn rest(&self) -> Rest {
        Rest::with_client(&self.url(), self.http())
    }

    /// Runs a line as the administrator. It uses the store, and a dispatcher too if it names one.
    pub async fn ctl(&self, line: &str) -> Did {
        let line = format!("{} {line}", self.via_store());
        tokio::task::spawn_blocking(move || run(&line)).await.unwrap()
    }

    /// The command's standard output; it must succeed and say nothing else.
    pub async fn ok(&self, line: &str) -> String {
        let did = self.ctl(line).await;
        // A busy node may not report its disk in time.
        let is_quiet = did.err.lines().all(|line| line.starts_with("note: could not check the disks"));
        assert!(did.code == 0 && is_quiet, "{line}: {did:?}");
        did.out
    }

    pub async fn json(&self, line: &str) -> Value {
        let did = self.ctl(&format!("{line} -o json")).await;
        serde_json::from_str(&did.out).unwrap_or_else(|error| panic!("{line}: {error}: {did:?}"))
    }

    /// The command fails with this code, and its error says so.
    pub async fn fails(&self, line: &str, code: i32, says: &str) -> String {
        let did = self.ctl(line).await;
        assert_eq!(did.code, code, "{line}: {did:?}");
        assert!(did.err.contains(says), "{line}: {did:?}");
        did.out
    }

    /// A package that stays CREATING: its coordinator lives and does nothing.
    pub async fn stuck(&self) {
        let (like, key) =
            (UnitKey { unit: "lib:1.0".parse().unwrap() }, UnitKey { unit: "slow:1".parse().unwrap() });
        let view = View::load(&*self.kv, Scope::default().and_key(&like)).await.unwrap();
        let mut unit = view.get(&like).unwrap().unwrap().value;
        unit.state = UnitState::Creating;
        unit.op = "slow".into();
        unit.targets = Vec::new();
        unit.coordinator = self.dispatcher.session.borrow().as_ref().unwrap().me.clone();
        let scope = Scope::default().and_key(&key);
        carry_out(&*self.kv, &scope, |_| Ok(Steps::new().absent(&key).put(&key, &unit).answer(())))
            .await
            .unwrap();
    }

    pub async fn stop(self) {
        self.shutdown.finish(PATIENCE).await;
        self.replica.shutdown().await;
    }
}

/// The settings of an installed process.
pub fn security(pki: &TestPki, cert: &TestCert) -> SecurityOptions {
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

fn connector(pki: &TestPki, cert: &TestCert, replica: &Replica) -> impl FnOnce() -> Arc<dyn Kv> + use<> {
    let (url, connector) = (format!("https://{}", replica.client_addr()), pki.connector(Some(cert)));
    move || Arc::new(EtcdKv::connect_with([url], Default::default(), connector).unwrap()) as Arc<dyn Kv>
}

fn run(line: &str) -> Did {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    let output = command.args(line.split(' ')).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Did { code: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
}

pub fn flip(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[0] ^= 1;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644)).unwrap();
    std::fs::write(file, bytes).unwrap();
}

/// Flips a bit and keeps the file's modification time. A node checks its modified files every 30 s, and on a slow machine
/// would otherwise find the damage before the test does.
pub fn flip_silently(file: &Path) {
    let modified = file.metadata().unwrap().modified().unwrap();
    flip(file);
    std::fs::File::open(file).unwrap().set_modified(modified).unwrap();
}

pub async fn with_lib() -> (Site, Vec<(Node, Shutdown)>) {
    let site = Site::start().await;
    let nodes = vec![site.node("n1").await, site.node("n2").await];
    let tree = site.dir.path().join("tree");
    std::fs::create_dir_all(tree.join("lib")).unwrap();
    std::fs::write(tree.join("a.jar"), "one").unwrap();
    std::fs::write(tree.join("lib/b.jar"), "two").unwrap();
    let did = site.ctl(&format!("icp create lib:1.0 {}", tree.display())).await;
    assert_eq!(did.code, 0, "{did:?}");
    (site, nodes)
}

pub async fn end(site: Site, nodes: Vec<(Node, Shutdown)>) {
    for (_, shutdown) in nodes {
        shutdown.finish(PATIENCE).await;
    }
    site.stop().await;
}
