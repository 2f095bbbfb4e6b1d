//! Serves a dispatcher's status routes on a replica's client port, by joining the replica's HTTP hook to the
//! dispatcher's read-only service.
//!
//! | replica | a caller needs |
//! |---|---|
//! | with `security.enable` | what a dispatcher requires: a REST token or a certificate, with the viewer role |
//! | otherwise, with store authentication | a store user that may read all records, as for `GET /kv` |
//! | with neither | nothing |
//!
//! The service and its thread are created by the first request, so a replica that gets none pays nothing.

mod local_kv;
mod worker;

use std::future::ready;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use dispatcher::StatusService;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use kv_types::{Op, RangeRequest, Txn};
use replica::{HttpExtension, LocalStore, Replica, ReplicaOptions, StartError};
use serde_json::json;
use server_runtime::Shutdown;
use tokio::sync::OnceCell;
use tonic::{Code, Status};

use self::local_kv::{LocalKv, as_one_request};
use self::worker::Worker;

/// Starts a replica that also serves the status routes.
pub(crate) async fn start_replica(
    options: ReplicaOptions,
    shutdown: &Shutdown,
) -> Result<Replica, StartError> {
    let routes = StatusRoutes { started: OnceCell::new(), shutdown: shutdown.clone() };
    Replica::start(options, Some(Arc::new(routes)), shutdown).await
}

struct StatusRoutes {
    started: OnceCell<Started>,
    shutdown: Shutdown,
}

struct Started {
    worker: Worker,
    service: Arc<StatusService>,
    /// What a store user must be allowed to read.
    reads: Arc<Txn>,
}

impl HttpExtension for StatusRoutes {
    fn serves(&self, path: &str) -> bool {
        StatusService::serves(path)
    }

    fn respond(self: Arc<Self>, store: LocalStore, request: Request) -> BoxFuture<'static, Response> {
        Box::pin(async move {
            self.serve(store, request).await.unwrap_or_else(|cause| {
                tracing::error!(error = format!("{cause:#}"), "failed to serve a status request");
                error(StatusCode::INTERNAL_SERVER_ERROR, "the status request failed; see the replica's log")
            })
        })
    }
}

impl StatusRoutes {
    async fn serve(&self, store: LocalStore, request: Request) -> anyhow::Result<Response> {
        let started = match self.started.get() {
            Some(started) => started,
            None => Box::pin(self.started.get_or_try_init(|| self.start(store.clone()))).await?,
        };
        // A change of thread would cost such a request more than its own work.
        let is_light = StatusService::is_light(&request);
        let (service, reads) = (started.service.clone(), started.reads.clone());
        let serving = as_one_request(async move {
            if store.is_secured() {
                return service.respond(request).await;
            }
            let served = Box::pin(as_store_user(&service, &store, reads, request)).await;
            served.unwrap_or_else(|status| denied(&status))
        });
        Ok(if is_light { serving.await } else { started.worker.run(serving).await? })
    }

    async fn start(&self, store: LocalStore) -> anyhow::Result<Started> {
        let (worker, shutdown) = (Worker::start().await?, self.shutdown.clone());
        let (is_secured, overload) = (store.is_secured(), store.overload().clone());
        let service =
            async move { StatusService::new(overload, Arc::new(LocalKv(store)), is_secured, &shutdown) };
        let service = Arc::new(worker.run(service).await??);
        let read = |range| Op::Range(RangeRequest { range, ..RangeRequest::default() });
        let reads =
            Txn { success: StatusService::ranges().into_iter().map(read).collect(), ..Txn::default() };
        Ok(Started { worker, service, reads: Arc::new(reads) })
    }
}

/// Serves a request under the store's own access control, which admits everyone while authentication is disabled.
async fn as_store_user(
    service: &StatusService,
    store: &LocalStore,
    reads: Arc<Txn>,
    request: Request,
) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let admission = store.admit(&head, "status", reads).await?;
    let response = service.respond(Request::from_parts(head, body)).await;
    admission.check()?;
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    // A long list is read while it is sent.
    let checked = move |chunk| ready(admission.check().map(|()| chunk).map_err(axum::Error::new));
    Ok(response.map(|body| Body::from_stream(body.into_data_stream().and_then(checked))))
}

/// Converts the store's denial to a response.
fn denied(status: &Status) -> Response {
    let needs = "the status routes of this replica require a store user that may read all records";
    let explained = format!("{}; {needs}", status.message());
    match status.code() {
        Code::PermissionDenied => error(StatusCode::FORBIDDEN, &explained),
        Code::ResourceExhausted => error(StatusCode::TOO_MANY_REQUESTS, status.message()),
        Code::Unavailable => error(StatusCode::SERVICE_UNAVAILABLE, status.message()),
        _ => {
            let challenge = [(WWW_AUTHENTICATE, r#"Basic realm="metastore""#)];
            (challenge, error(StatusCode::UNAUTHORIZED, &explained)).into_response()
        }
    }
}

/// Builds an error in a dispatcher's form.
fn error(status: StatusCode, text: &str) -> Response {
    let mut response = (status, Json(json!({ "errors": [text] }))).into_response();
    if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}
