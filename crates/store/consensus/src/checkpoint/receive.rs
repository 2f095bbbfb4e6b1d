//! Receives a checkpoint, and asks only for the records that are not on this replica's disk.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use raft_storage::table::Kind;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::store::{Assembly, CheckpointData, Checkpoints};
use super::transfer::{
    Offer, ReceiverMessage, SILENCE, SenderMessage, decode_records, invalid, read_frame, read_frame_unless,
    with_keep_alives, write_frame, write_message,
};
use crate::types::SnapshotMeta;

/// Reads the first message of a transfer; `None` if the peer has no checkpoint to send.
pub(crate) async fn read_offer<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<Option<Offer>> {
    loop {
        match read_frame(from, SILENCE).await?.head::<SenderMessage>()? {
            SenderMessage::Offer(start, fingerprint) => return Ok(Some(Offer { start, fingerprint })),
            SenderMessage::None => return Ok(None),
            SenderMessage::Working => {}
            other => {
                return Err(invalid(format!("unexpected first message of a checkpoint transfer: {other:?}")));
            }
        }
    }
}

/// Receives the rest of a transfer, and returns the verified checkpoint. If the connection fails or `superseded` completes
/// first, the transfer is suspended.
pub(crate) async fn receive<R, W>(
    checkpoints: &Arc<Checkpoints>,
    from: &mut R,
    to: &mut W,
    Offer { start, fingerprint }: Offer,
    superseded: impl Future<Output = ()>,
) -> io::Result<(CheckpointData, SnapshotMeta)>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let position = start.position();
    let begun = checkpoints.assemble(position, fingerprint);
    let assembly = with_keep_alives(to, &ReceiverMessage::Working, begun).await.map_err(io::Error::other)?;
    if checkpoints.catch_up_error().is_none() {
        tracing::info!(index = position.index, offset = assembly.progress.bytes, "receiving a checkpoint");
    }
    // If a write fails, so does the next read, which suspends the transfer.
    let _ = write_message(to, &ReceiverMessage::Resume(assembly.progress.steps)).await;
    let (wants, mut queued) = mpsc::channel(1);
    let respond = async move {
        while let Some(bits) = with_keep_alives(to, &ReceiverMessage::Working, queued.recv()).await {
            let written = write_frame(to, &ReceiverMessage::Want, vec![bits]);
            if !matches!(tokio::time::timeout(SILENCE, written).await, Ok(Ok(()))) {
                return;
            }
        }
    };
    tokio::join!(biased; read_steps(checkpoints, from, assembly, start.extra, wants, superseded), respond).0
}

async fn read_steps<R: AsyncRead + Unpin>(
    checkpoints: &Arc<Checkpoints>,
    from: &mut R,
    mut assembly: Assembly,
    extra: Vec<u8>,
    wants: mpsc::Sender<Bytes>,
    superseded: impl Future<Output = ()>,
) -> io::Result<(CheckpointData, SnapshotMeta)> {
    let mut superseded = pin!(superseded);
    loop {
        let frame = match read_frame_unless(from, SILENCE, &mut superseded).await {
            Ok(frame) => frame,
            Err(error) => {
                checkpoints.suspend_assembly(assembly).await.map_err(io::Error::other)?;
                return Err(error);
            }
        };
        let (message, tail) = (frame.head::<SenderMessage>()?, frame.tail);
        match message {
            SenderMessage::Records => {
                assembly.add_state(decode_records(tail.clone())?, tail.len()).map_err(io::Error::other)?;
            }
            SenderMessage::List { are_values } => {
                let kind = if are_values { Kind::Values } else { Kind::Versions };
                let selected =
                    checkpoints.advance_assembly(assembly, move |assembly| assembly.select(kind, &tail));
                let bits;
                (assembly, bits) = selected.await.map_err(io::Error::other)?;
                // This fails only after a write has failed.
                let _ = wants.send(bits).await;
            }
            SenderMessage::Payloads => {
                let added =
                    checkpoints.advance_assembly(assembly, move |assembly| assembly.add_payloads(&tail));
                (assembly, ()) = added.await.map_err(io::Error::other)?;
            }
            SenderMessage::End { steps } => {
                let bytes = assembly.progress.bytes;
                let received =
                    checkpoints.finish_assembly(assembly, steps, extra).await.map_err(io::Error::other)?;
                tracing::info!(bytes, "received the parts of the checkpoint that this replica lacked");
                return Ok(received);
            }
            SenderMessage::Working => {}
            other => return Err(invalid(format!("unexpected message in a checkpoint transfer: {other:?}"))),
        }
    }
}

#[cfg(test)]
mod tests;
