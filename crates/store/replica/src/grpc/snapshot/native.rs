//! Encodes a snapshot in the native format.
//!
//! The state is pinned twice: once to compute the size, which every message reports, and once to send it. Encoding
//! follows the client's pace, so a slow client costs one pin and one chunk.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{Workers, blocking};
use etcd_api::snapshot::{CHECKSUM_BYTES, Checksum, Summary, head, padded_head, push_record};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use kv_types::Revision;
use kv_types::controls::{Control, active};
use state_machine::{Core, Frozen, LoadError};
use tonic::Status;

use super::{Chunks, unsound};
use crate::context::Context;
use crate::context::values::load_error;

/// Approximate size of the data in one response.
const CHUNK_BYTES: usize = 256 * 1024;

/// Pins the current state, and returns its revision and its chunks.
pub(super) fn chunks(context: &Context) -> (Revision, Chunks) {
    let member = format!("{:x}", context.headers.member_id);
    let (summary, measured, frozen) = {
        let core = context.core.read();
        (summary(&core, member), core.freeze().for_measuring(), core.freeze())
    };
    let revision = summary.revision;
    let (workers, core) = (context.workers.clone(), context.core.clone());
    let begin = async move {
        let records = blocking(&*workers, move || length(measured)).await;
        let records = records.map_err(|_| Status::internal("failed to measure the snapshot"))?;
        let first = padded_head(&summary, records);
        let frozen = if active(Control::SnapshotOfTwoMoments) { core.read().freeze() } else { frozen };
        let remaining = (first.len() + CHECKSUM_BYTES) as u64 + records;
        Ok::<_, Status>(Sending { workers, frozen, checksum: Checksum::default(), remaining, next: first })
    };
    (revision, stream::once(begin).map_ok(Sending::chunks).try_flatten().boxed())
}

/// Writes a snapshot of a state that is not in use. Blocks.
pub(crate) fn write(core: &Core, out: &mut impl Write) -> io::Result<()> {
    let (mut frozen, mut checksum) = (core.freeze(), Checksum::default());
    let mut next = Some(head(&summary(core, String::new())));
    while let Some(chunk) = next {
        checksum.add(&chunk);
        out.write_all(&chunk)?;
        next = records(&mut frozen).map_err(io::Error::other)?;
    }
    if frozen.is_sound() == Some(false) {
        return Err(io::Error::other(unsound().message()));
    }
    out.write_all(&checksum.end())
}

fn summary(core: &Core, member: String) -> Summary {
    let cluster = core.cluster();
    Summary {
        revision: core.revision(),
        compact_revision: core.compact_revision(),
        keys: core.key_count(),
        leases: core.leases().len() as u64,
        live_bytes: core.live_bytes(),
        cluster_id: cluster.map(|cluster| format!("{:x}", cluster.cluster_id)).unwrap_or_default(),
        cluster_name: cluster
            .map(|cluster| String::from_utf8_lossy(&cluster.name).into_owned())
            .unwrap_or_default(),
        feature_level: cluster.map_or(0, |cluster| cluster.feature_level),
        member,
        index: core.applied().map_or(0, |at| at.index),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// Returns the encoded size of all records.
fn length(mut frozen: Frozen) -> u64 {
    let mut length = 0;
    while let Ok(Some(chunk)) = records(&mut frozen) {
        length += chunk.len() as u64;
    }
    length
}

/// Encodes the next chunk of records, or returns `None` at the end.
fn records(frozen: &mut Frozen) -> Result<Option<Vec<u8>>, LoadError> {
    let records = frozen.try_step(CHUNK_BYTES)?;
    let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
    records.iter().for_each(|(key, value)| push_record(&mut chunk, key, value));
    Ok((!chunk.is_empty()).then_some(chunk))
}

/// A snapshot that is being sent.
struct Sending {
    workers: Arc<dyn Workers>,
    frozen: Frozen,
    checksum: Checksum,
    /// Bytes that remain to be sent, including `next`.
    remaining: u64,
    next: Vec<u8>,
}

impl Sending {
    /// Streams each chunk with the number of bytes that follow it.
    fn chunks(self) -> impl Stream<Item = Result<(Bytes, u64), Status>> {
        stream::try_unfold(Some(self), |sending| async {
            let Some(mut sending) = sending else { return Ok(None) };
            let chunk = Bytes::from(std::mem::take(&mut sending.next));
            let remaining = sending.remaining.saturating_sub(chunk.len() as u64);
            sending.remaining = remaining;
            let rest = if remaining == 0 { None } else { Some(sending.after(chunk.clone()).await?) };
            Ok(Some(((chunk, remaining), rest)))
        })
    }

    /// Adds `chunk` to the checksum and encodes the next chunk. The checksum itself is the last one.
    async fn after(self, chunk: Bytes) -> Result<Self, Status> {
        let Self { workers, mut frozen, mut checksum, remaining, .. } = self;
        let (frozen, checksum, next) = blocking(&*workers, move || {
            // Hash on the blocking thread: without SHA-256 instructions, it takes longer than all other work.
            checksum.add(&chunk);
            let next = records(&mut frozen);
            (frozen, checksum, next)
        })
        .await
        .map_err(|_| Status::internal("failed to encode the snapshot"))?;
        let next = next.map_err(|error| load_error(&error))?;
        if next.is_none() && frozen.is_sound() == Some(false) {
            return Err(unsound());
        }
        let next = next.unwrap_or_else(|| checksum.clone().end().to_vec());
        Ok(Self { workers, frozen, checksum, remaining, next })
    }
}
