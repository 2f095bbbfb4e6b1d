//! Joins the chunks in which a node returns a job's output into one streamed response.

use std::io;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::response::Response;
use cluster_member::node_api::{LOG_OFFSET, LOG_SIZE, NodeClient, NodeError};
use futures_util::StreamExt;
use futures_util::stream::try_unfold;
use http::header;

/// The output at `path` of a node, from `offset` on, up to where it ends now. What a node has dropped in the middle of a
/// very long one is left out.
pub async fn whole(
    nodes: &NodeClient,
    address: &str,
    path: &str,
    offset: i64,
) -> Result<Response, NodeError> {
    let first = nodes.pass_get(address, &format!("{path}?offset={offset}")).await?;
    let (Some(at), Some(end)) = (number(&first, LOG_OFFSET), number(&first, LOG_SIZE)) else {
        // A refusal.
        return Ok(first);
    };
    let (mut head, body) = first.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    let chunks = Chunks {
        nodes: nodes.clone(),
        address: address.to_owned(),
        path: path.to_owned(),
        piece: body.into_data_stream(),
        begins: at,
        at,
        end,
    };
    Ok(Response::from_parts(head, Body::from_stream(try_unfold(chunks, Chunks::next))))
}

/// What is still to be passed on.
struct Chunks {
    nodes: NodeClient,
    address: String,
    path: String,
    piece: BodyDataStream,
    /// Where the piece begins.
    begins: u64,
    /// What comes next.
    at: u64,
    /// Where the output ended when it was asked for.
    end: u64,
}

impl Chunks {
    /// The next bytes. What cannot be had breaks the answer off, so that nobody takes it for the whole.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        loop {
            if let Some(bytes) = self.piece.next().await {
                let bytes = bytes.map_err(io::Error::other)?;
                self.at += bytes.len() as u64;
                return Ok(Some((bytes, self)));
            }
            // An empty piece is the end too: there would be no end of them.
            if self.at >= self.end || self.at == self.begins {
                return Ok(None);
            }
            let path = format!("{}?offset={}&limit={}", self.path, self.at, self.end - self.at);
            let next = self.nodes.pass_get(&self.address, &path).await.map_err(io::Error::other)?;
            let begins = number(&next, LOG_OFFSET).filter(|_| next.status().is_success());
            self.begins =
                begins.ok_or_else(|| io::Error::other(format!("the node says {}", next.status())))?;
            self.at = self.begins;
            self.piece = next.into_body().into_data_stream();
        }
    }
}

fn number(piece: &Response, header: &str) -> Option<u64> {
    piece.headers().get(header)?.to_str().ok()?.parse().ok()
}
