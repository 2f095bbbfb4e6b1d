//! Tests the REST and node ports over real connections: TLS on the servers and their clients, and the protection against
//! cross-site requests from browsers.

mod browsers;
mod calls;
mod certificates;
mod flink;
mod log;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use connections::ListenerKind;
use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::{Node, NodeConfig, NodeOptions, Session};
use kv_client::mem::MemKv;
use reqwest::RequestBuilder;
use server_runtime::security::SecurityOptions;
use server_runtime::{ByteSize, Shutdown};
use testkit::pki::{TestCert, TestPki};
use tls_kit::{AcceptPolicy, ClientAuth, Role, Tls, TlsOptions};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::support::WAIT_TIMEOUT;

/// A store and a CA, for dispatchers and real nodes.
struct TlsCluster {
    pki: TestPki,
    kv: MemKv,
    shutdown: Shutdown,
    dir: tempfile::TempDir,
}

impl TlsCluster {
    fn new() -> Self {
        Self {
            pki: TestPki::new(),
            kv: MemKv::new(),
            shutdown: Shutdown::new(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns the security options of a process in a secured cluster, with a new certificate.
    fn secured(&self, name: &str, role: Role) -> SecurityOptions {
        SecurityOptions { enable: true, ..self.encrypted(self.pki.issue(name, Some(role))) }
    }

    /// Returns the security options of a process that uses TLS without `security.enable`.
    fn encrypted(&self, TestCert { cert, key }: TestCert) -> SecurityOptions {
        let (ca_file, crl_file) = (self.pki.ca_file(), self.pki.crl_file());
        SecurityOptions { cert_file: cert, key_file: key, ca_file, crl_file, ..SecurityOptions::default() }
    }

    fn config(&self, name: &str, security: SecurityOptions) -> (DispatcherOptions, NodeConfig) {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let options = DispatcherOptions {
            node_name: name.into(),
            listen_rest: any_port,
            web_tmpdir: self.dir.path().join(format!("{name}-spool")),
            ..DispatcherOptions::default()
        };
        let mut config = NodeConfig {
            work_dir: self.dir.path().join(name),
            listen_node: Some(any_port),
            java: "/no/such/java".into(),
            min_free: ByteSize(0),
            security,
            ..NodeConfig::default()
        };
        // Probing the sandbox needs the job guard, which this binary lacks. No test here runs a job.
        config.sandbox.mode = "off".into();
        (options, config)
    }

    /// Starts a dispatcher that also has a node port.
    async fn dispatcher(&self, name: &str, security: SecurityOptions) -> Dispatcher {
        self.start(self.config(name, security)).await
    }

    async fn start(&self, (options, config): (DispatcherOptions, NodeConfig)) -> Dispatcher {
        let started = hosting::start(Arc::new(self.kv.clone()), options, config, None, self.shutdown.clone());
        let dispatcher = started.await.unwrap();
        until_registered(dispatcher.session.clone()).await;
        dispatcher
    }

    async fn node(&self, name: &str, security: SecurityOptions) -> Node {
        let (_, config) = self.config(name, security);
        let options = NodeOptions { name: name.into(), config, ..Default::default() };
        let node = Node::start(Arc::new(self.kv.clone()), options, self.shutdown.clone()).await.unwrap();
        until_registered(node.session()).await;
        node
    }

    /// Returns a client with a new certificate of this role.
    fn client(&self, role: Role) -> reqwest::Client {
        self.pki.http_client(Some(&self.pki.issue(role.name(), Some(role))))
    }

    /// Serves `app` over TLS, and returns its URL.
    async fn mock(&self, options: TlsOptions, auth: ClientAuth, app: Router) -> String {
        let acceptor = Tls::load(options).unwrap().acceptor(AcceptPolicy::new("mock", auth)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, end) = (format!("https://{}", listener.local_addr().unwrap()), self.shutdown.token());
        tokio::spawn(server_runtime::serve::serve_with(
            ListenerKind::Rest,
            listener,
            Some(acceptor),
            app,
            end,
        ));
        url
    }

    async fn stop(self) {
        self.shutdown.finish(WAIT_TIMEOUT).await;
    }
}

async fn until_registered(mut session: watch::Receiver<Option<Session>>) {
    tokio::time::timeout(WAIT_TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
}

/// Returns the REST port and the node port. Both serve `/reconcilers`.
fn ports(dispatcher: &Dispatcher) -> [SocketAddr; 2] {
    [dispatcher.rest_address, dispatcher.node_address.unwrap()]
}

/// The status of a [`Reply`] if the connection or the TLS handshake failed.
const CONNECTION_FAILED: u16 = 0;

struct Reply {
    status: u16,
    /// The body, or the cause of a failed connection.
    text: String,
}

async fn send(request: RequestBuilder) -> Reply {
    match request.send().await {
        Ok(response) => Reply { status: response.status().as_u16(), text: response.text().await.unwrap() },
        Err(error) => Reply { status: CONNECTION_FAILED, text: package_files::transport::describe(&error) },
    }
}

#[track_caller]
fn assert_status(reply: Reply, expected: u16) {
    assert_eq!(reply.status, expected, "{}", reply.text);
}

/// Asserts the status, and that the text contains `part`.
#[track_caller]
fn assert_response(Reply { status, text }: Reply, expected: u16, part: &str) {
    assert!(status == expected && text.contains(part), "expected {expected} {part:?}, got {status} {text}");
}
