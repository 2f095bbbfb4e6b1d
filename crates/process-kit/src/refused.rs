//! Drains the rest of a rejected request body. Closing a connection with unread data resets it, and the client might
//! never see the error.
//!
//! A small body is drained before the response is sent. For a large one the response is sent at once, so that a client
//! that reads while it writes can stop its upload.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use http::{StatusCode, header};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// Maximum time spent draining a body.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(30);
/// Time allowed for draining before the minimum rate applies.
const IDLE: Duration = Duration::from_secs(2);
/// Minimum average rate at which the client must send, after an initial allowance of [`IDLE`].
const BYTES_PER_SECOND: u64 = 1 << 20;
/// A body that declares more bytes than this is drained in the background.
const LARGE_BYTES: u64 = 1 << 20;

/// Drains the request body if the response is an error. Use it with `axum::middleware::from_fn`.
pub async fn read_rest(request: Request, next: Next) -> Response {
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let declared =
        request.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    let is_large = declared.is_some_and(|bytes: u64| bytes > LARGE_BYTES);
    let (parts, body) = request.into_parts();
    let body = Arc::new(Mutex::new(Shared { stream: body.into_data_stream(), started: false, ended: false }));
    let response = next.run(Request::from_parts(parts, Body::from_stream(read(body.clone())))).await;
    let is_rejected = response.status().is_client_error() || response.status().is_server_error();
    // A client that waits for `100 Continue` has sent no body yet, and reading would make it start.
    if is_rejected && (body.lock().started || !expects_continue) {
        if is_large || response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            tokio::spawn(drain(body));
        } else {
            drain(body).await;
        }
    }
    response
}

async fn drain(body: Arc<Mutex<Shared>>) {
    let started = Instant::now();
    let (mut deadline, mut bytes) = (started + IDLE, 0);
    let mut rest = Box::pin(read(body));
    while let Ok(Some(Ok(chunk))) = timeout_at(deadline, rest.next()).await {
        bytes += chunk.len() as u64;
        deadline = started + (IDLE + Duration::from_secs(bytes / BYTES_PER_SECOND)).min(MAX_DRAIN_TIME);
        // `timeout_at` does not fire while chunks are always ready.
        if Instant::now() >= deadline {
            return;
        }
    }
}

/// A body that the handler reads first, and that [`drain`] finishes.
struct Shared {
    stream: BodyDataStream,
    started: bool,
    ended: bool,
}

fn read(body: Arc<Mutex<Shared>>) -> impl futures_util::Stream<Item = Result<Bytes, axum::Error>> + Send {
    poll_fn(move |cx| {
        let mut body = body.lock();
        if body.ended {
            return Poll::Ready(None);
        }
        body.started = true;
        let next = body.stream.poll_next_unpin(cx);
        body.ended = matches!(next, Poll::Ready(None | Some(Err(_))));
        next
    })
}
