//! Drains the rest of a rejected request body. Closing a connection with unread data resets it, and the client might
//! never see the error.
//!
//! A small body is drained before the response is sent. For a large one the response is sent at once, so that a client
//! that reads while it writes can stop its upload. A client that is asked to retry may take as long as its upload would
//! have taken, because it often reads only after it has written everything.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use http::{StatusCode, header};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::form;

/// How slowly a client may send the rest of a body.
#[derive(Clone, Copy)]
struct Pace {
    /// Time allowed for draining before the minimum rate applies.
    allowance: Duration,
    bytes_per_second: u64,
    max_time: Duration,
}

const FAST: Pace =
    Pace { allowance: Duration::from_secs(2), bytes_per_second: 1 << 20, max_time: Duration::from_secs(30) };
/// The pace of an upload that is accepted.
const SLOW: Pace = Pace {
    allowance: form::IDLE,
    bytes_per_second: form::MIN_BYTES_PER_SECOND,
    max_time: Duration::from_secs(600),
};
/// A body that declares more bytes than this is drained in the background.
const LARGE_BYTES: u64 = 1 << 20;

/// Drains the request body if the response is an error. Use it with `axum::middleware::from_fn`.
pub async fn read_rest(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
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
        let is_temporary = response.status() == StatusCode::SERVICE_UNAVAILABLE
            && response.headers().contains_key(header::RETRY_AFTER);
        let responds_first = is_large || response.status() == StatusCode::PAYLOAD_TOO_LARGE;
        if !responds_first {
            drain(body.clone(), FAST).await;
        }
        if (is_temporary || responds_first) && !body.lock().ended {
            tokio::spawn(drain(body, if is_temporary { SLOW } else { FAST }));
        }
    }
    response
}

async fn drain(body: Arc<Mutex<Shared>>, pace: Pace) {
    let started = Instant::now();
    let (mut deadline, mut bytes) = (started + pace.allowance, 0);
    let mut rest = Box::pin(read(body));
    while let Ok(Some(Ok(chunk))) = timeout_at(deadline, rest.next()).await {
        bytes += chunk.len() as u64;
        deadline = started
            + (pace.allowance + Duration::from_secs(bytes / pace.bytes_per_second)).min(pace.max_time);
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

#[cfg(test)]
mod tests {
    use axum::routing::post;
    use axum::{Router, middleware};
    use tokio::sync::mpsc;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_is_asked_to_retry_may_send_the_rest_slowly() {
        for (status, is_drained) in [(StatusCode::SERVICE_UNAVAILABLE, true), (StatusCode::FORBIDDEN, false)]
        {
            let reject = post(move || async move { (status, [(header::RETRY_AFTER, "1")]) });
            let router = Router::new().route("/", reject).layer(middleware::from_fn(read_rest));
            let (sender, mut chunks) = mpsc::channel::<Result<Bytes, axum::Error>>(1);
            let body = Body::from_stream(poll_fn(move |cx| chunks.poll_recv(cx)));
            tokio::spawn(router.oneshot(Request::post("/").body(body).unwrap()));
            for _ in 0..120 {
                let _ = sender.send(Ok(vec![0; 2048].into())).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(!sender.is_closed(), is_drained, "{status}");
        }
    }
}
