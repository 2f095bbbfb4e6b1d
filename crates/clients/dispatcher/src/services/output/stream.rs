//! Joins the chunks in which a node returns a job's output into one streamed response.

use std::io;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::response::Response;
use client_runtime::node_api::{LOG_OFFSET, LOG_SIZE, NodeClient, NodeError};
use futures_util::StreamExt;
use futures_util::stream::try_unfold;
use http::header;

/// Streams the output at `path` on a node, from `offset` to its current end. A line marks each part that the node has
/// dropped.
pub(crate) async fn whole(
    nodes: &NodeClient,
    address: &str,
    path: &str,
    offset: i64,
) -> Result<Response, NodeError> {
    let first = nodes.pass_get(address, &format!("{path}?offset={offset}")).await?;
    let (Some(at), Some(end)) = (number(&first, LOG_OFFSET), number(&first, LOG_SIZE)) else {
        // The node returned an error; relay it.
        return Ok(first);
    };
    let (mut head, body) = first.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    let chunks = Chunks {
        nodes: nodes.clone(),
        address: address.to_owned(),
        path: path.to_owned(),
        chunk: body.into_data_stream(),
        chunk_start: at,
        at,
        end,
        dropped: u64::try_from(offset).map_or(0, |wanted| at.saturating_sub(wanted)),
        is_inside_line: false,
    };
    Ok(Response::from_parts(head, Body::from_stream(try_unfold(chunks, Chunks::next))))
}

/// The state of a stream that is read from a node chunk by chunk.
struct Chunks {
    nodes: NodeClient,
    address: String,
    path: String,
    chunk: BodyDataStream,
    /// The offset at which the current chunk starts.
    chunk_start: u64,
    /// The offset of the next byte.
    at: u64,
    /// The length of the output at the time of the first request.
    end: u64,
    /// The bytes that are missing before the current chunk, until that is marked.
    dropped: u64,
    /// True if the response so far ends with an incomplete line.
    is_inside_line: bool,
}

impl Chunks {
    /// Returns the next bytes. A failed read aborts the response, so that truncated output never looks complete.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        loop {
            if self.dropped > 0 {
                let dropped = std::mem::take(&mut self.dropped);
                let line_end = if std::mem::take(&mut self.is_inside_line) { "\n" } else { "" };
                let mark = format!("{line_end}[metastore: {dropped} bytes of output were dropped here]\n");
                return Ok(Some((mark.into(), self)));
            }
            if let Some(bytes) = self.chunk.next().await {
                let bytes = bytes.map_err(io::Error::other)?;
                self.at += bytes.len() as u64;
                self.is_inside_line = bytes.last().map_or(self.is_inside_line, |last| *last != b'\n');
                return Ok(Some((bytes, self)));
            }
            // Also stop at an empty chunk, which would otherwise be requested forever.
            if self.at >= self.end || self.at == self.chunk_start {
                return Ok(None);
            }
            let path = format!("{}?offset={}&limit={}", self.path, self.at, self.end - self.at);
            let next = self.nodes.pass_get(&self.address, &path).await.map_err(io::Error::other)?;
            let chunk_start = number(&next, LOG_OFFSET).filter(|_| next.status().is_success());
            self.chunk_start = chunk_start
                .ok_or_else(|| io::Error::other(format!("the node responded with {}", next.status())))?;
            self.dropped = self.chunk_start.saturating_sub(self.at);
            self.at = self.chunk_start;
            self.chunk = next.into_body().into_data_stream();
        }
    }
}

/// Returns the value of a numeric header.
pub(crate) fn number(chunk: &Response, header: &str) -> Option<u64> {
    chunk.headers().get(header)?.to_str().ok()?.parse().ok()
}
