//! Streams a point-in-time snapshot while writes continue, in the format that the client can read.
//!
//! docs/design/decisions/storage.md#snapshot-formats explains how the format is selected.

mod etcd;
pub(crate) mod native;

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::snapshot::FORMAT_HEADER;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use server_runtime::config::ConfigValue;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::ETCD_VERSION;
use crate::config::SnapshotFormat;
use crate::context::Context;

/// The size of the SHA-256 that ends a file.
const CHECKSUM_BYTES: u64 = 32;

/// The chunks of a file, each with the number of bytes that follow it.
type Chunks = BoxStream<'static, Result<(Bytes, u64), Status>>;

/// Pins the current state and streams it. Computing the size is slow for a large state, so it happens when the stream
/// is first polled.
pub(crate) fn stream(
    context: &Context,
    request: &MetadataMap,
) -> Result<BoxStream<'static, Result<pb::SnapshotResponse, Status>>, Status> {
    let format = format(request, context.snapshot_format)?;
    let (revision, chunks) = match format {
        SnapshotFormat::Native => native::chunks(context),
        SnapshotFormat::Etcd => etcd::chunks(context),
    };
    // etcd's messages have no header, and count only the database: the checksum follows the first 0.
    let (header, uncounted) = match format {
        SnapshotFormat::Native => (context.header(revision), 0),
        SnapshotFormat::Etcd => (None, CHECKSUM_BYTES),
    };
    let message = move |(blob, remaining): (Bytes, u64)| pb::SnapshotResponse {
        header,
        remaining_bytes: remaining.saturating_sub(uncounted),
        blob,
        version: ETCD_VERSION.to_owned(),
    };
    Ok(chunks.map_ok(message).boxed())
}

fn format(request: &MetadataMap, default: SnapshotFormat) -> Result<SnapshotFormat, Status> {
    let Some(asked) = request.get(FORMAT_HEADER) else { return Ok(default) };
    asked.to_str().ok().and_then(SnapshotFormat::from_text).ok_or_else(|| {
        let wanted = SnapshotFormat::WANTS;
        Status::invalid_argument(format!("metastore: {FORMAT_HEADER} must be {wanted}, not {asked:?}"))
    })
}

/// The error of a replica whose memory is corrupt.
fn unsound() -> Status {
    Status::data_loss(
        "metastore: this replica's state does not match its hash: take the snapshot from another replica",
    )
}
