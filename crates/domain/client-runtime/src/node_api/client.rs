//! Calls the node API: sends packages to their coordinator, and proxies package files and job output.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use connections::dns;
use flink_api::RestError;
use futures_util::{FutureExt as _, TryStreamExt};
use http::{HeaderMap, HeaderName, StatusCode, header};
use kv_client::{Stored, TypedKey as _};
use package_files::transport::{Transport, describe};
use package_files::{Digest, read_chunks};
use records::keys::NodeKey;
use records::keys::encode_segment;
use records::ownership::Actor;
use records::record::Node;
use records::{PackageId, View};
use serde_json::Value;
use thiserror::Error;
use tokio::sync::watch;

use super::{LOG_OFFSET, LOG_SIZE, actor_query, preferred_wait};
use crate::body::{SpooledFile, declared_length};

/// How long connecting to a node may take.
pub const NODE_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to start a small response.
pub const NODE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long creating a package may take, from the first byte to READY.
pub const CREATE_DEADLINE: Duration = Duration::from_secs(300);

/// How long a forwarded upload may take: the longest `timeout_ms` of a create, and its rollback. The node ends a
/// silent upload much earlier.
const FORWARD_DEADLINE: Duration = Duration::from_secs(3600 + 300);
/// Above this declared length, the node gets [`CONTINUE_DELAY`] to reject an upload before the client sends it.
const LARGE_UPLOAD_BYTES: u64 = 256 << 20;
/// Shorter than the one second for which curl waits for `100 Continue`.
const CONTINUE_DELAY: Duration = Duration::from_millis(800);

/// The start of a TLS port's response to plain text.
const PLAIN_TEXT_HINT: &str = "this port requires TLS";

/// Why a request to a node got no response.
#[derive(Debug, Error)]
pub enum NodeError {
    /// The request was not delivered, so it is safe to try another node.
    #[error("{address} cannot be reached: {why}")]
    NotReached {
        /// The node's address.
        address: String,
        /// The underlying error.
        why: String,
    },
    /// The request was sent but got no usable response. The node may still be executing it.
    #[error("{address} did not complete the request: {why}")]
    Lost {
        /// The node's address.
        address: String,
        /// The underlying error.
        why: String,
    },
}

impl From<NodeError> for RestError {
    fn from(error: NodeError) -> Self {
        let status = match error {
            // Nothing was sent, and clients try the next dispatcher after this status.
            NodeError::NotReached { .. } => StatusCode::SERVICE_UNAVAILABLE,
            NodeError::Lost { .. } => StatusCode::BAD_GATEWAY,
        };
        Self::new(status, format!("node {error}; try again"))
    }
}

/// Why forwarding a client's request body to a node failed.
#[derive(Debug, Error)]
pub enum ForwardError {
    /// Reading the body from the client failed.
    #[error("the upload was interrupted: {0}")]
    Body(String),
    /// The request to the node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl From<ForwardError> for RestError {
    fn from(error: ForwardError) -> Self {
        match error {
            ForwardError::Body(_) => Self::new(StatusCode::BAD_REQUEST, error.to_string()),
            ForwardError::Node(error) => error.into(),
        }
    }
}

/// A node's response.
#[derive(Debug)]
pub struct NodeResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body as JSON, or as a string if it is not JSON.
    pub body: Value,
}

/// The query parameters with which a package is created.
#[derive(Debug, Clone)]
pub struct CreateQuery {
    /// The package's origin: `icp`, `jar` or `private`.
    pub origin: &'static str,
    /// The number of nodes that must hold the package.
    pub copies: usize,
}

/// A client of the node API. Clones share connections.
#[derive(Clone)]
pub struct NodeClient {
    http: reqwest::Client,
    transport: Transport,
    views: watch::Receiver<View>,
    /// The process that makes the calls, such as `dispatcher d1`.
    caller: Option<Arc<str>>,
}

impl NodeClient {
    /// Creates a client without TLS settings. `views` show which nodes are alive.
    pub fn new(views: watch::Receiver<View>) -> Result<Self, reqwest::Error> {
        Self::with_transport(views, Transport::plain())
    }

    /// Creates a client that connects through `transport`.
    pub fn with_transport(
        views: watch::Receiver<View>,
        transport: Transport,
    ) -> Result<Self, reqwest::Error> {
        let http = transport.client().connect_timeout(NODE_CONNECT_TIMEOUT).build()?;
        Ok(Self { http, transport, views, caller: None })
    }

    /// Names the calling process in the errors of connections, which may be its fault and not the node's.
    pub fn called_by(self, caller: &str) -> Self {
        Self { caller: Some(caller.into()), ..self }
    }

    fn with_caller(&self, mut error: NodeError) -> NodeError {
        if let (NodeError::NotReached { why, .. }, Some(caller)) = (&mut error, &self.caller) {
            *why = format!("{caller} failed to connect: {why}");
        }
        error
    }

    /// Returns the URL of a path on a node's port, with the scheme that this client uses.
    pub fn url(&self, address: &str, path: &str) -> String {
        self.transport.url(address, path)
    }

    fn package_url(&self, address: &str, package: &PackageId) -> String {
        let (name, version) = (encode_segment(&package.name), encode_segment(&package.version));
        self.transport.url(address, &format!("/packages/{name}/{version}"))
    }

    /// Makes the node the coordinator of a package that consists of one file.
    pub async fn put_file_as(
        &self,
        address: &str,
        package: &PackageId,
        query: &CreateQuery,
        file: &SpooledFile,
        path: &str,
        actor: &Actor,
    ) -> Result<NodeResponse, NodeError> {
        // Opening can fail, for example with too many open files. Nothing has been sent at that point.
        let not_sent = |error: std::io::Error| NodeError::NotReached {
            address: address.to_owned(),
            why: format!("the dispatcher cannot read the upload: {error}"),
        };
        let opened = file.open().map_err(not_sent)?;
        let body = reqwest::Body::wrap_stream(read_chunks(opened, 0..file.bytes));
        let part = reqwest::multipart::Part::stream_with_length(body, file.bytes).file_name(path.to_owned());
        let form = reqwest::multipart::Form::new().part("file", part);
        let CreateQuery { origin, copies } = query;
        let timeout_ms = CREATE_DEADLINE.as_millis();
        let (url, actor) = (self.package_url(address, package), actor_query(actor));
        let url = format!("{url}?origin={origin}&copies={copies}&timeout_ms={timeout_ms}{actor}");
        let request = self.http.put(url).multipart(form).timeout(CREATE_DEADLINE + NODE_RESPONSE_TIMEOUT);
        self.send(address, request).await
    }

    /// Streams a client's request body to a node, with its `Content-Type` and `Content-Length`.
    pub async fn put_body(
        &self,
        address: &str,
        path_and_query: &str,
        request: Request,
    ) -> Result<NodeResponse, ForwardError> {
        let (parts, body) = request.into_parts();
        let body_error = Arc::new(OnceLock::new());
        let error_slot = body_error.clone();
        let body = body.into_data_stream().inspect_err(move |error| {
            let _ = error_slot.set(error.to_string());
        });
        // Reading the body sends `100 Continue`. Only the node knows the free space and the listed size.
        let delays = parts.headers.contains_key(header::EXPECT)
            && declared_length(&parts.headers).is_some_and(|bytes| bytes > LARGE_UPLOAD_BYTES);
        let body = async move {
            if delays {
                tokio::time::sleep(CONTINUE_DELAY).await;
            }
            body
        };
        let mut put = self.http.put(self.transport.url(address, path_and_query));
        for name in [header::CONTENT_TYPE, header::CONTENT_LENGTH] {
            put = put
                .headers(parts.headers.get(&name).map(|value| (name, value.clone())).into_iter().collect());
        }
        let put = put.body(reqwest::Body::wrap_stream(body.flatten_stream())).timeout(FORWARD_DEADLINE);
        self.send(address, put).await.map_err(|error| match body_error.get() {
            Some(why) => ForwardError::Body(why.clone()),
            None => error.into(),
        })
    }

    /// Sends a small JSON body.
    pub async fn post_json(&self, address: &str, path: &str, body: Bytes) -> Result<NodeResponse, NodeError> {
        let request = self.http.post(self.transport.url(address, path)).body(body);
        let request = request.header(header::CONTENT_TYPE, "application/json");
        self.send(address, request.timeout(CREATE_DEADLINE)).await
    }

    /// Makes the node the coordinator of a register operation that may take up to `within`.
    pub async fn post_register(
        &self,
        address: &str,
        package: &PackageId,
        query: &str,
        within: Duration,
    ) -> Result<NodeResponse, NodeError> {
        let url = format!("{}/register?{query}", self.package_url(address, package));
        self.send(address, self.http.post(url).timeout(within + NODE_RESPONSE_TIMEOUT)).await
    }

    /// Sends a POST without a body and waits up to `limit`. An error status is returned as a response.
    pub async fn post(
        &self,
        address: &str,
        path_and_query: &str,
        limit: Duration,
    ) -> Result<NodeResponse, NodeError> {
        let request = self.http.post(self.transport.url(address, path_and_query)).timeout(limit);
        self.send(address, request).await
    }

    /// Sends a request, and fails if the node's registration expires first: a frozen node keeps its connection open.
    async fn send(&self, address: &str, request: reqwest::RequestBuilder) -> Result<NodeResponse, NodeError> {
        tokio::select! {
            response = send(address, request) => response.map_err(|error| self.with_caller(error)),
            () = self.until_deregistered(address) => {
                let why = "its registration has expired".to_owned();
                Err(NodeError::Lost { address: address.to_owned(), why })
            }
        }
    }

    /// Returns when the node at this address loses its registration. Views from before it registered are ignored.
    async fn until_deregistered(&self, address: &str) {
        let mut views = self.views.clone();
        let mut registration = None;
        let is_registered = |view: &View| {
            registration = registration_at(view, address);
            registration.is_some()
        };
        let is_stopping = views.wait_for(is_registered).await.is_err();
        let is_gone = |view: &View| {
            registration.as_ref().is_some_and(|key| matches!(view.created_at(key), Ok(None)))
                && registration_at(view, address).is_none()
        };
        if is_stopping || views.wait_for(is_gone).await.is_err() {
            std::future::pending().await
        }
    }

    /// Fetches a small JSON document. An error status is returned as [`NodeError::Lost`].
    pub async fn get_json(&self, address: &str, path: &str) -> Result<Value, NodeError> {
        self.get_json_from(address, &self.transport.url(address, path)).await
    }

    /// Like [`Self::get_json`], for the whole `url` of a resource of the process at `address`.
    pub async fn get_json_from(&self, address: &str, url: &str) -> Result<Value, NodeError> {
        let request = self.http.get(url).timeout(NODE_RESPONSE_TIMEOUT);
        let response = self.send(address, request).await?;
        if response.status.is_success() {
            return Ok(response.body);
        }
        Err(NodeError::Lost { address: address.to_owned(), why: format!("HTTP status {}", response.status) })
    }

    /// Sends a GET and streams the node's response through.
    pub async fn pass_get(
        &self,
        address: &str,
        path_and_query: &str,
    ) -> Result<axum::response::Response, NodeError> {
        self.pass_get_with(address, path_and_query, HeaderMap::new()).await
    }

    /// Like [`Self::pass_get`], with additional request headers.
    pub async fn pass_get_with(
        &self,
        address: &str,
        path_and_query: &str,
        headers: HeaderMap,
    ) -> Result<axum::response::Response, NodeError> {
        let limit = NODE_RESPONSE_TIMEOUT + preferred_wait(&headers);
        self.pass(address, self.http.get(self.transport.url(address, path_and_query)).headers(headers), limit)
            .await
    }

    /// Requests the files with these hashes as one batch, and streams the node's response through.
    pub async fn pass_batch(
        &self,
        address: &str,
        digests: &[Digest],
    ) -> Result<axum::response::Response, NodeError> {
        let request = self.http.post(self.transport.url(address, "/blobs/batch")).json(digests);
        self.pass(address, request, NODE_RESPONSE_TIMEOUT).await
    }

    /// Streams the response to `request` through, if it starts within `limit`.
    async fn pass(
        &self,
        address: &str,
        request: reqwest::RequestBuilder,
        limit: Duration,
    ) -> Result<axum::response::Response, NodeError> {
        dns::prefetch([address]).await;
        let response = match tokio::time::timeout(limit, request.send()).await {
            Ok(sent) => sent.map_err(|error| self.with_caller(classify(address, &error)))?,
            Err(_) => {
                let why = format!("no response within {limit:?}");
                return Err(NodeError::Lost { address: address.to_owned(), why });
            }
        };
        let mut passed = axum::response::Response::new(Body::empty());
        *passed.status_mut() = response.status();
        for name in PASSED_HEADERS {
            if let Some(value) = response.headers().get(&name) {
                passed.headers_mut().insert(name, value.clone());
            }
        }
        *passed.body_mut() = Body::from_stream(response.bytes_stream().map_err(std::io::Error::other));
        Ok(passed)
    }
}

const PASSED_HEADERS: [HeaderName; 5] = [
    header::CONTENT_TYPE,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    HeaderName::from_static(LOG_SIZE),
    HeaderName::from_static(LOG_OFFSET),
];

async fn send(address: &str, request: reqwest::RequestBuilder) -> Result<NodeResponse, NodeError> {
    dns::prefetch([address]).await;
    let response = request.send().await.map_err(|error| classify(address, &error))?;
    let status = response.status();
    let text = response.text().await.map_err(|error| classify(address, &error))?;
    if status == StatusCode::BAD_REQUEST && text.starts_with(PLAIN_TEXT_HINT) {
        let why = "it requires TLS; set tls.cert-file and tls.mode in the calling process".to_owned();
        return Err(NodeError::NotReached { address: address.to_owned(), why });
    }
    Ok(NodeResponse { status, body: serde_json::from_str(&text).unwrap_or(Value::String(text)) })
}

/// Finds the node with this address. It parses only likely records, because a request to every node calls it for each.
fn registration_at(view: &View, address: &str) -> Option<NodeKey> {
    view.snapshot().scan(NodeKey::PREFIX.as_bytes()).find_map(|kv| {
        std::str::from_utf8(&kv.value).ok().filter(|text| text.contains(address))?;
        let node = Stored::<Node>::read(kv).ok()?;
        let is_it = node.runs_jobs() && node.node_address.as_deref() == Some(address);
        NodeKey::decode(std::str::from_utf8(&kv.key).ok()?).filter(|_| is_it)
    })
}

fn classify(address: &str, error: &reqwest::Error) -> NodeError {
    let (address, why) = (address.to_owned(), describe(error));
    if error.is_connect() { NodeError::NotReached { address, why } } else { NodeError::Lost { address, why } }
}
