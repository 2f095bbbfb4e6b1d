//! Passes a large response to its connection in chunks.
//!
//! A long list is read and encoded while its body is polled. A task does that, not the connection, and holds the
//! request's permit until the client has taken the last chunk or stalls. On a replica, the task runs on the status thread.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use futures_util::StreamExt as _;
use futures_util::stream::try_unfold;
use tokio::sync::mpsc;

/// The size of a chunk. A response up to this size is not relayed.
const CHUNK_BYTES: usize = 64 << 10;
/// How long a client may take to read one chunk before its response is aborted.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the response with a body that is cheap to poll.
pub(crate) fn relay(response: Response, permit: impl Send + 'static) -> Response {
    let length = response.body().size_hint().exact();
    if length.is_some_and(|bytes| bytes <= CHUNK_BYTES as u64) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    if let Some(bytes) = length {
        head.headers.insert(CONTENT_LENGTH, bytes.into());
    }
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        send(body, sender).await;
        drop(permit);
    });
    let chunks = try_unfold(receiver, |mut receiver| async move {
        // Without the end marker the body fails, so that a truncated response never looks complete.
        let chunk = receiver.recv().await.ok_or_else(|| io::Error::other("the response was aborted"))?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, receiver)))
    });
    Response::from_parts(head, Body::from_stream(chunks))
}

/// Sends the chunks, and then `None` as the end marker. Gives up if the body fails, or the client stalls or is gone.
async fn send(body: Body, sender: mpsc::Sender<Option<Bytes>>) -> Option<()> {
    let mut frames = body.into_data_stream();
    while let Some(frame) = frames.next().await {
        let frame = frame.ok()?;
        for chunk in frame.chunks(CHUNK_BYTES) {
            // A slice would keep the whole frame in memory after the permit is released.
            sender.send_timeout(Some(Bytes::copy_from_slice(chunk)), STALL_TIMEOUT).await.ok()?;
        }
    }
    sender.send_timeout(None, STALL_TIMEOUT).await.ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::body::to_bytes;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_response_holds_its_permit_until_it_is_read_or_stalls() {
        let (permits, content) = (Arc::new(Semaphore::new(1)), vec![7; 4 * CHUNK_BYTES]);
        let respond =
            || relay(Response::new(content.clone().into()), permits.clone().try_acquire_owned().unwrap());
        let read = respond();
        tokio::time::sleep(STALL_TIMEOUT / 2).await;
        assert_eq!(permits.available_permits(), 0);
        assert_eq!(to_bytes(read.into_body(), usize::MAX).await.unwrap(), content);

        drop(permits.acquire().await);
        let stalled = respond();
        drop(permits.acquire().await);
        assert!(to_bytes(stalled.into_body(), usize::MAX).await.is_err());
    }
}
