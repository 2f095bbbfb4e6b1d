//! Sends a JSON list of any length in bounded memory.

use std::future::ready;

use axum::body::Body;
use axum::response::Response;
use flink_api::respond;
use futures_util::stream::once;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

use crate::error::ApiError;

/// A list of up to this many bytes is read completely before the response starts.
const BUFFERED_BYTES: usize = 256 << 10;

/// Responds with the rows of `batches`, separated by commas, between `open` and `close`.
///
/// A long list is streamed. If a read fails after the response has started, the connection is closed before the end of
/// the body, so that the client cannot take the list for complete.
pub(crate) async fn send<T: Serialize>(
    (open, close): (&'static str, &'static str),
    batches: impl Stream<Item = Result<Vec<T>, ApiError>> + Send + 'static,
) -> Result<Response, ApiError> {
    let mut separator = "";
    let texts = batches.map_ok(move |rows| {
        let mut text = String::new();
        for row in rows {
            text += std::mem::replace(&mut separator, ",");
            // Rows are structs and maps with string keys, which always serialize.
            text += &serde_json::to_string(&row).unwrap_or_default();
        }
        text
    });
    let mut rest = texts.chain(once(ready(Ok(close.to_owned())))).boxed();
    let mut start = open.to_owned();
    let body = loop {
        let Some(text) = rest.try_next().await? else { break Body::from(start) };
        start += &text;
        if start.len() > BUFFERED_BYTES {
            let rest = rest.inspect_err(log_abort);
            break Body::from_stream(once(ready(Ok(start))).chain(rest));
        }
    };
    Ok(respond::ok(&()).map(|_| body))
}

fn log_abort(error: &ApiError) {
    tracing::warn!(%error, "failed to read the rest of a list; aborting the response");
}
