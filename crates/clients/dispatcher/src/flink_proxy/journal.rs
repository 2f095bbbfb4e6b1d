//! Records asynchronous Flink requests in the store under their trigger ids.
//!
//! Flink keeps these ids in a JobManager's memory. The journal lets the dispatcher resubmit a request after a failover.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flink_api::cluster::{Cluster, ClusterError};
use flink_api::respond;
use http::HeaderValue;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use kv_client::{Kv, KvError, Stored, TypedKey, to_bytes as bytes_of};
use kv_types::{PutRequest, RangeRequest};
use records::record::FlinkOperation;
use serde_json::json;

use crate::body::text_body;

/// The TTL of a journal entry, counted from the request. It equals the default of Flink's `rest.async.store-duration`.
const ENTRY_TTL: Duration = Duration::from_secs(300);
/// The maximum size of a request body, which holds a directory and a few options.
const REQUEST_BYTES: usize = 64 << 10;
/// The maximum size of a result. A failure includes a serialized Java exception.
const RESULT_BYTES: usize = 16 << 20;

/// Journals a request. Returns the entry's lease, or `None` if the entry already exists.
pub(crate) async fn note<K: TypedKey<Value = FlinkOperation>>(
    kv: &dyn Kv,
    key: &K,
    path: &str,
    body: &str,
) -> Result<Option<i64>, KvError> {
    if noted(kv, key).await?.is_some() {
        return Ok(None);
    }
    let lease = kv.lease_grant(0, ENTRY_TTL).await?.id;
    let (path, body) = (path.to_owned(), body.to_owned());
    let operation =
        FlinkOperation { path, body, result: None, trigger: None, lease, extra: Default::default() };
    put(kv, key, &operation).await?;
    Ok(Some(lease))
}

/// Writes a journal entry under its existing lease, so that its expiry does not change.
pub(crate) async fn put<K: TypedKey<Value = FlinkOperation>>(
    kv: &dyn Kv,
    key: &K,
    operation: &FlinkOperation,
) -> Result<(), KvError> {
    let (value, lease) = (bytes_of(operation), operation.lease);
    kv.put(PutRequest { key: key.encode().into(), value, lease, ..PutRequest::default() }).await.map(drop)
}

/// Reads a journal entry.
pub(crate) async fn noted<K: TypedKey<Value = FlinkOperation>>(
    kv: &dyn Kv,
    key: &K,
) -> Result<Option<FlinkOperation>, KvError> {
    let found = kv.range(RangeRequest::get(key.encode())).await?.value.kvs;
    Ok(found.first().and_then(|kv| Stored::read(kv).ok()).map(|stored| stored.value))
}

/// Resubmits a journaled request to the cluster.
pub(crate) async fn repeat(flink: &Cluster, operation: &FlinkOperation) -> Result<Response, ClusterError> {
    let request = Request::post(&operation.path).header(CONTENT_TYPE, "application/json");
    let request = request.header(CONTENT_LENGTH, operation.body.len()).body(operation.body.clone().into());
    flink.pass_on(request.map_err(|error| ClusterError::Silent(error.to_string()))?).await
}

/// Reads a request's body as UTF-8 and adjusts its `Content-Length`, or returns the error response.
pub(crate) async fn buffer(request: Request) -> Result<(Parts, Bytes), Response> {
    let (mut head, body) = request.into_parts();
    let text = text_body(Request::from_parts(head.clone(), body), REQUEST_BYTES, "the body").await;
    let text = text.map_err(IntoResponse::into_response)?;
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(text.len()));
    Ok((head, text.into()))
}

/// Reads the whole body of a response from the cluster.
pub(crate) async fn whole_answer(body: Body) -> Result<Bytes, ClusterError> {
    let body = to_bytes(body, RESULT_BYTES).await;
    body.map_err(|error| ClusterError::Silent(format!("the response was truncated: {error}")))
}

/// Builds the response from a journaled result.
pub(crate) fn kept(result: String) -> Response {
    let mut response = Response::new(result.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json; charset=UTF-8"));
    response
}

/// Builds the response for an operation that has no result yet.
pub(crate) fn in_progress() -> Response {
    respond::ok(&json!({ "status": { "id": "IN_PROGRESS" }, "operation": null }))
}
