//! Sends requests and receives responses of any size. The timeout limits idle time, not the whole transfer.
//!
//! The read timeout of `reqwest` does not fit: it starts with the request, and sending the body does not reset it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use reqwest::{RequestBuilder, Response};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::innermost;

/// Sends a request. Fails if neither a chunk is sent nor the response begins for `limit`.
pub(super) async fn send(call: RequestBuilder, limit: Duration) -> Result<Response, String> {
    let (client, request) = call.build_split();
    let mut request = request.map_err(|error| innermost(&error.without_url()))?;
    let progress = Arc::new(Notify::new());
    if let Some(body) = request.body_mut().take() {
        let progress = progress.clone();
        let chunks = Body::new(body).into_data_stream().inspect(move |_| progress.notify_one());
        *request.body_mut() = Some(reqwest::Body::wrap_stream(chunks));
    }
    tokio::select! {
        biased;
        response = client.execute(request) => response.map_err(|error| innermost(&error)),
        () = async { while timeout(limit, progress.notified()).await.is_ok() {} } => Err(idle_error(limit)),
    }
}

/// The body of a response. It fails if no chunk arrives for `limit`.
pub(super) fn receive(response: Response, limit: Duration) -> Body {
    Body::from_stream(stream::try_unfold(response, move |mut response| async move {
        let chunk =
            timeout(limit, response.chunk()).await.map_err(|_| io::Error::other(idle_error(limit)))?;
        Ok::<_, io::Error>(chunk.map_err(io::Error::other)?.map(|chunk| (chunk, response)))
    }))
}

fn idle_error(limit: Duration) -> String {
    format!("no data was transferred for {limit:?}")
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::post;
    use tokio::time::{Instant, advance};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Moves the clock forward without waiting. It runs otherwise, so that real I/O cannot make it jump.
    async fn skip(time: Duration) {
        tokio::time::pause();
        advance(time).await;
        tokio::time::resume();
    }

    async fn call(router: Router) -> RequestBuilder {
        let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, router).await });
        reqwest::Client::builder().no_proxy().build().unwrap().post(url)
    }

    #[tokio::test]
    async fn an_upload_that_progresses_outlasts_the_limit() {
        let chunks = stream::iter(0..10).then(|_| async {
            skip(LIMIT / 4).await;
            Ok::<_, io::Error>("x")
        });
        let call = call(Router::new().route("/", post(|body: String| async { body }))).await;
        let start = Instant::now();
        let response = send(call.body(reqwest::Body::wrap_stream(chunks)), LIMIT).await.unwrap();
        assert!(start.elapsed() > LIMIT * 2);
        assert_eq!(axum::body::to_bytes(receive(response, LIMIT), 100).await.unwrap(), "x".repeat(10));
    }

    #[tokio::test]
    async fn silence_before_and_during_the_response_is_an_error() {
        let mute = call(Router::new().route("/", post(std::future::pending::<()>))).await;
        let limit = Duration::from_millis(20);
        assert_eq!(send(mute.body("x"), limit).await.unwrap_err(), idle_error(limit));
        let stalled = || async { Body::from_stream(stream::pending::<io::Result<String>>()) };
        let response = send(call(Router::new().route("/", post(stalled))).await, LIMIT).await.unwrap();
        let error = axum::body::to_bytes(receive(response, limit), 100).await.unwrap_err();
        assert_eq!(error.to_string(), idle_error(limit));
    }
}
