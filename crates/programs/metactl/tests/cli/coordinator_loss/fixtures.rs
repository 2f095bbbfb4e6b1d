//! Fixtures for the tests of coordinator loss: a node that can be killed, and a proxy that stalls an upload at a known
//! offset.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use jobmaster::Node;
use kv_types::LeaseId;
use server_runtime::Shutdown;
use tokio::{
    io::{AsyncReadExt as _, copy},
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    time::timeout,
};
use tokio_util::{io::InspectReader, sync::CancellationToken};

use crate::test_cluster::{TIMEOUT, TestCluster};

/// A node with its own Tokio runtime, so that all its tasks can be ended at once. By default its lease outlasts every
/// test, so the node stays registered until the lease is revoked.
pub(crate) struct KillableNode {
    runtime: Option<Runtime>,
    lease: LeaseId,
    _node: Node,
}

impl KillableNode {
    pub(crate) async fn start(cluster: &TestCluster, name: &str) -> Self {
        Self::with_lease(cluster, name, Duration::from_secs(600)).await
    }

    pub(crate) async fn with_lease(cluster: &TestCluster, name: &str, ttl: Duration) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (mut options, connect) = cluster.node_setup(name);
        options.lease = ttl;
        // The renewal interval and the safety margin must fit into a short lease.
        options.config.keep_alive = options.config.keep_alive.min(ttl / 5);
        options.config.lease_margin = ttl / 4;
        let node =
            runtime.spawn(async move { Node::start(connect(), options, Shutdown::new()).await.unwrap() });
        let node = node.await.unwrap();
        let mut session = node.session();
        timeout(TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        let lease = session.borrow().as_ref().unwrap().lease;
        Self { runtime: Some(runtime), lease, _node: node }
    }

    /// Ends all of the node's tasks and closes its sockets. It stays registered.
    pub(crate) async fn crash(&mut self) {
        let runtime = self.runtime.take();
        tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    }

    /// Crashes the node and revokes its lease.
    pub(crate) async fn kill(&mut self, cluster: &TestCluster) {
        self.crash().await;
        cluster.kv.lease_revoke(self.lease).await.unwrap();
    }
}

impl Drop for KillableNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A TCP proxy that stops forwarding a connection, but keeps it open, after a given number of bytes from the client.
pub(crate) struct StallingProxy {
    pub url: String,
    /// The bytes that were forwarded from clients.
    pub forwarded: Arc<AtomicU64>,
    /// Closes the stalled connections.
    pub close: CancellationToken,
}

impl StallingProxy {
    pub(crate) async fn start(target: SocketAddr, limit: u64) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (forwarded, close) = (Arc::new(AtomicU64::new(0)), CancellationToken::new());
        let proxy = Self { url, forwarded: forwarded.clone(), close: close.clone() };
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let (forwarded, close) = (forwarded.clone(), close.clone());
                tokio::spawn(async move {
                    let Ok(mut server) = TcpStream::connect(target).await else { return };
                    let (requests, mut to_client) = client.split();
                    let (mut responses, mut to_server) = server.split();
                    let mut requests = InspectReader::new(requests.take(limit), |bytes: &[u8]| {
                        forwarded.fetch_add(bytes.len() as u64, Ordering::SeqCst);
                    });
                    let is_stalled = tokio::select! {
                        sent = copy(&mut requests, &mut to_server) => sent.is_ok_and(|sent| sent == limit),
                        _ = copy(&mut responses, &mut to_client) => false,
                    };
                    if is_stalled {
                        close.cancelled().await;
                    }
                });
            }
        });
        proxy
    }
}
