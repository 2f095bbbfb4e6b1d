//! Keeps the calls to other nodes that only earlier releases made.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::{Body, Client};
use serde_json::Value;

use crate::transfer::fetch::download_part_from;
use crate::transfer::peer::{NODE_HEADER, Peer, PeerError, build};
use crate::transfer::transport::Transport;
use crate::{FileEntry, Manifest, OnDisk, StoreError};

/// Like [`client`](crate::peer::client), for a node that serves files at `address`. Busy peers redirect other nodes there.
#[deprecated(note = "use `Peers::serving_at`")]
pub fn client_of(address: &str) -> Client {
    let address = HeaderValue::from_str(address).ok();
    let header = address.map(|address| (HeaderName::from_static(NODE_HEADER), address));
    build(&Transport::plain(), header.into_iter().collect())
}

/// Like [`download_part_from`], with a client that has no TLS.
#[deprecated(note = "use `download_part_from`")]
pub async fn download_part(
    client: &Client,
    sources: &[String],
    file: &FileEntry,
    part: &Path,
) -> Result<bool, StoreError> {
    download_part_from(&client.clone().into(), sources, file, part).await
}

impl Peer {
    /// Fetches the manifest of a package on the peer.
    #[deprecated(note = "the node API is internal; use the REST API of a dispatcher")]
    pub async fn manifest(&self, name: &str, version: &str) -> Result<Manifest, PeerError> {
        let response = self.get(&format!("/packages/{name}/{version}/manifest")).await?;
        self.json(response).await
    }

    /// Lists the package directories on the peer's disk.
    #[deprecated(note = "the node API is internal; use the REST API of a dispatcher")]
    pub async fn packages(&self) -> Result<Vec<OnDisk>, PeerError> {
        let response = self.get("/packages").await?;
        self.json(response).await
    }

    /// Uploads a package, which makes the peer its deploy coordinator. `query` is the node API's query string
    /// (`origin=icp&nodes=all&timeout_ms=..`), and `files` has each file's path and content. Returns the peer's status
    /// code and JSON body, also for an error status.
    #[deprecated(note = "the node API is internal; use the REST API of a dispatcher")]
    pub async fn put_package<S>(
        &self,
        name: &str,
        version: &str,
        query: &str,
        files: Vec<(String, S)>,
        timeout: Duration,
    ) -> Result<(u16, Value), PeerError>
    where
        S: Stream<Item = Result<Bytes, std::io::Error>> + Send + 'static,
    {
        let mut form = reqwest::multipart::Form::new();
        for (path, bytes) in files {
            let part = reqwest::multipart::Part::stream(Body::wrap_stream(bytes)).file_name(path);
            form = form.part("file", part);
        }
        let url = self.url(&format!("/packages/{name}/{version}?{query}"));
        let sent = self.peers.client.put(url).timeout(timeout).multipart(form).send().await;
        let response = sent.map_err(|e| self.unreachable(&e))?;
        let status = response.status().as_u16();
        let text = response.text().await.map_err(|e| self.unreachable(&e))?;
        Ok((status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
    }
}
