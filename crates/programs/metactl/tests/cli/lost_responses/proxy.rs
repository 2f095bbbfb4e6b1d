//! Proxies the dispatcher and the store, and loses the response to a write.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use etcd_api::{convert, pb::etcdserverpb::TxnRequest};
use kv_types::limits::MAX_TXN_OPS;
use prost::Message as _;
use reqwest::{Method, StatusCode};
use tonic::client::GrpcService as _;

use crate::test_cluster::TestCluster;

/// What the proxy does with the next write request.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    None,
    /// Forwards one request, and replaces its successful response with a 502.
    LoseResponse,
    /// Like `LoseResponse`, and then switches to `Fail`.
    LoseResponseThenFail,
    /// Responds 503 without forwarding the request.
    Fail,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    dispatcher: String,
    http: reqwest::Client,
    store: tonic::transport::Channel,
    /// The fault, and a text that the path of an affected request contains.
    fault: Arc<Mutex<(Fault, &'static str)>>,
}

pub(crate) async fn serve(router: Router) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

impl Proxy {
    /// Returns the proxy and its address, which serves both the REST API and gRPC without TLS, as the administrator.
    pub(crate) async fn start(cluster: &TestCluster) -> (Self, SocketAddr) {
        let fault = Arc::new(Mutex::new((Fault::None, "")));
        let proxy = Self { dispatcher: cluster.url(), http: cluster.http(), store: cluster.channel(), fault };
        (proxy.clone(), serve(Router::new().fallback(forward).with_state(proxy)).await)
    }

    /// Sets the fault for the writes whose path contains `route`. Returns the fault that it replaces.
    pub(crate) fn inject(&self, fault: Fault, route: &'static str) -> Fault {
        std::mem::replace(&mut *self.fault.lock().unwrap(), (fault, route)).0
    }

    async fn call_dispatcher(&self, request: Request<Bytes>) -> Response {
        let (head, body) = request.into_parts();
        let request = self.http.request(head.method, format!("{}{}", self.dispatcher, head.uri));
        let response = request.headers(head.headers).body(body).send().await.unwrap();
        (response.status(), response.headers().clone(), response.bytes().await.unwrap()).into_response()
    }

    async fn call_store(&self, request: Request) -> Response {
        let mut store = self.store.clone();
        std::future::poll_fn(|context| store.poll_ready(context)).await.unwrap();
        store.call(request.map(tonic::body::Body::new)).await.unwrap().map(Body::new)
    }
}

fn is_writing_txn(frame: &[u8]) -> bool {
    const FRAME_HEADER_BYTES: usize = 5;
    let txn = TxnRequest::decode(&frame[FRAME_HEADER_BYTES..]).unwrap();
    !convert::txn_from_wire(txn, MAX_TXN_OPS).unwrap().is_read_only()
}

async fn forward(State(proxy): State<Proxy>, request: Request) -> Response {
    let path = request.uri().to_string();
    let is_grpc = path.contains("/etcdserverpb.");
    // The body of a watch does not end.
    if is_grpc && !path.ends_with("/Txn") {
        return proxy.call_store(request).await;
    }
    let (head, body) = request.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let is_write = if is_grpc {
        is_writing_txn(&body)
    } else {
        let signs_of_a_read = ["/records", "/run-preview", "dry-run=true"];
        head.method != Method::GET && !signs_of_a_read.iter().any(|sign| path.contains(sign))
    };
    let (fault, route) = *proxy.fault.lock().unwrap();
    let fault = if is_write && path.contains(route) { fault } else { Fault::None };
    if fault == Fault::Fail {
        return (StatusCode::SERVICE_UNAVAILABLE, r#"{"errors": ["unavailable; try again"]}"#)
            .into_response();
    }
    let request = Request::from_parts(head, body);
    let response = if is_grpc {
        proxy.call_store(request.map(Body::from)).await
    } else {
        proxy.call_dispatcher(request).await
    };
    if fault == Fault::None || !response.status().is_success() {
        return response;
    }
    proxy.inject(if fault == Fault::LoseResponse { Fault::None } else { Fault::Fail }, route);
    StatusCode::BAD_GATEWAY.into_response()
}
