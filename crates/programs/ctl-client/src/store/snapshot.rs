//! Downloads a snapshot of the store from a replica.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::snapshot::FORMAT_HEADER;
use tonic::metadata::MetadataValue;

use super::Store;
use crate::{exit::Failure, show};

/// Maximum wait for the next chunk. It is long, because a replica measures its whole state before the first one.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The format of a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Metastore's own format
    Native,
    /// etcd's format, which etcdutl can also restore
    Etcd,
}

impl Format {
    fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Etcd => "etcd",
        }
    }

    /// Checks the first chunk of a snapshot, because etcd ignores the requested format.
    fn check(self, endpoint: &str, first_chunk: &[u8]) -> Result<(), Failure> {
        if matches!(self, Self::Etcd) || first_chunk.starts_with(b"metastore snapshot") {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{endpoint} did not send a native snapshot: if it is etcd, use snapshot save --format etcd"
        )))
    }
}

/// A snapshot that is being received. It shows its progress on a terminal.
pub struct Download<'a> {
    store: &'a Store,
    format: Option<Format>,
    stream: tonic::Streaming<pb::SnapshotResponse>,
    received: u64,
    /// The size of a native snapshot, known from its first chunk on.
    pub size: u64,
    progress: show::Progress,
}

impl<'a> Download<'a> {
    /// Requests a snapshot. Without a `format`, it asks for the native one and accepts either.
    pub async fn start(store: &'a Store, format: Option<Format>) -> Result<Self, Failure> {
        let mut request = tonic::Request::new(pb::SnapshotRequest {});
        let asked = MetadataValue::from_static(format.unwrap_or(Format::Native).name());
        request.metadata_mut().insert(FORMAT_HEADER, asked);
        let stream = store.call("", store.snapshots().snapshot(request)).await?;
        Ok(Self { store, format, stream, received: 0, size: 0, progress: show::Progress::new() })
    }

    /// Returns the next chunk, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let (store, next) = (self.store, tokio::time::timeout(STALL_TIMEOUT, self.stream.message()).await);
        let stalled = |_| {
            Failure::unavailable(format!(
                "{}: no snapshot data received for {STALL_TIMEOUT:?}",
                store.endpoint
            ))
        };
        let Some(part) = next.map_err(stalled)?.map_err(|status| store.failure(&status, ""))? else {
            return Ok(None);
        };
        if let Some(format) = self.format.take() {
            format.check(&store.endpoint, &part.blob)?;
        }
        self.received += part.blob.len() as u64;
        self.size = self.received.saturating_add(part.remaining_bytes);
        self.progress.bytes("saving", self.received, self.size);
        Ok(Some(part.blob))
    }
}
