//! Tests how many connections a client opens, and where it reads a list, if it is given only a replica.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, http::StatusCode, routing::get};
use kv_client::Kv as _;
use kv_types::PutRequest;
use records::{
    Scope, View,
    listing::{Kind, Order, Query, Row},
};
use replica::{Replica, ReplicaOptions};
use reqwest::Method;
use serde_json::json;
use server_runtime::Shutdown;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use crate::cli::Globals;

/// Forwards connections to a server.
struct Proxy {
    address: SocketAddr,
    connections: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Proxy {
    async fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), connections: Arc::default() };
        let connections = proxy.connections.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                connections.lock().unwrap().push(tokio::spawn(async move {
                    let mut server = TcpStream::connect(server).await.unwrap();
                    let _ = copy_bidirectional(&mut client, &mut server).await;
                }));
            }
        });
        proxy
    }

    fn opened(&self) -> usize {
        self.connections.lock().unwrap().len()
    }

    fn cut_connections(&self) {
        self.connections.lock().unwrap().iter().for_each(JoinHandle::abort);
    }
}

/// A replica and a registered mock of a dispatcher, each behind a proxy.
struct Cluster {
    _dir: tempfile::TempDir,
    replica: Replica,
    store: Proxy,
    dispatcher: Proxy,
    globals: Globals,
}

impl Cluster {
    async fn start(routes: Router) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = ReplicaOptions {
            data_dir: dir.path().join("r1"),
            listen_client: testkit::own_port(),
            listen_peer: testkit::own_port(),
            ..ReplicaOptions::default()
        };
        let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
        replica.ready().await;
        let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
        let dispatcher = Proxy::start(listener.local_addr().unwrap()).await;
        tokio::spawn(axum::serve(listener, routes).into_future());
        let store = Proxy::start(replica.client_addr()).await;
        let node = json!({
            "v": 1, "roles": ["dispatcher"], "rest_address": dispatcher.address.to_string(), "slots": 0, "version": "",
            "boot": "b", "started_at_ms": 0,
        });
        let cluster = Self { _dir: dir, globals: settings(store.address), replica, store, dispatcher };
        cluster.put(vec!["/node/d1".to_owned()], &node.to_string()).await;
        cluster
    }

    /// Writes keys without the proxy.
    async fn put(&self, keys: Vec<String>, value: &str) {
        let kv = settings(self.replica.client_addr()).client().kv().unwrap();
        let put = |key: String| {
            kv.put(PutRequest { key: key.into(), value: value.to_owned().into(), ..PutRequest::default() })
        };
        futures_util::future::try_join_all(keys.into_iter().map(put)).await.unwrap();
    }
}

fn settings(endpoint: SocketAddr) -> Globals {
    Globals { endpoints: vec![endpoint.to_string()], ..Globals::offline(None, Duration::from_secs(60)) }
}

#[tokio::test]
async fn polls_keep_their_connections_until_one_breaks() {
    let cluster = Cluster::start(Router::new().fallback(async || StatusCode::OK)).await;
    let client = cluster.globals.client();
    for _ in 0..5 {
        client.load(Scope::nodes()).await.unwrap();
        client.call(Method::GET, "/poll").await.unwrap();
    }
    assert_eq!((cluster.store.opened(), cluster.dispatcher.opened()), (1, 1));
    cluster.store.cut_connections();
    client.load(Scope::nodes()).await.unwrap();
    cluster.replica.shutdown().await;
}

#[tokio::test]
async fn beside_a_long_queue_a_list_tries_a_dispatcher_before_the_store() {
    let page = json!({ "revision": 1, "records": [], "cursor": null }).to_string();
    let pages = Arc::new(AtomicUsize::new(0));
    let served = pages.clone();
    let serve = async move || {
        served.fetch_add(1, Ordering::Relaxed);
        page
    };
    let routes = Router::new().route("/whoami", get(async || "{}")).route("/records/runs", get(serve));
    let cluster = Cluster::start(routes).await;
    let list = async |kind| {
        let (query, convert) = (Query::new(kind, Order::Newest), |_: &View, _: &Row| Some(()));
        cluster.globals.client().list(&query, None, &convert, &mut BTreeSet::new()).await.unwrap();
    };
    list(Kind::Runs).await;
    assert_eq!(cluster.dispatcher.opened(), 0);
    cluster.put((0..250).map(|number| format!("/job-live/{number:032x}")).collect(), r#"{"v":1}"#).await;
    list(Kind::Runs).await;
    // On a busy machine, the probe can time out.
    let has_failed = || {
        cluster
            .globals
            .pool
            .failed_list
            .get(&vec![format!("http://{}", cluster.dispatcher.address)])
            .is_some()
    };
    let expected = usize::from(!has_failed());
    assert_eq!(pages.load(Ordering::Relaxed), expected);
    // The dispatcher fails this one, and gets no further list.
    list(Kind::Jobs).await;
    assert!(has_failed());
    list(Kind::Runs).await;
    assert_eq!(pages.load(Ordering::Relaxed), expected);
    cluster.replica.shutdown().await;
}
