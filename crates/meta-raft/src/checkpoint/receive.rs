//! Receives a checkpoint onto this replica's disk, and suspends a transfer that is interrupted.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::receive_tables;
use super::store::{CheckpointData, Checkpoints, IncomingCheckpoint};
use super::transfer::{
    Fingerprint, Offer, Progress, ReceiverMessage, SILENCE, SenderMessage, decode_records, invalid,
    read_frame, read_frame_unless, with_keep_alives, write_message,
};
use crate::types::SnapshotMeta;

/// Reads the first message of a transfer; `None` if the peer has no checkpoint to send.
pub(crate) async fn read_offer<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<Option<Offer>> {
    loop {
        match read_frame(from, SILENCE).await?.head::<SenderMessage>()? {
            SenderMessage::Start(start) => {
                return Ok(Some(Offer { start, fingerprint: None, is_incremental: false }));
            }
            SenderMessage::Offer(start, fingerprint) => {
                return Ok(Some(Offer { start, fingerprint: Some(fingerprint), is_incremental: false }));
            }
            SenderMessage::OfferTables(start, fingerprint) => {
                return Ok(Some(Offer { start, fingerprint: Some(fingerprint), is_incremental: true }));
            }
            SenderMessage::None => return Ok(None),
            SenderMessage::Working => {}
            other => {
                return Err(invalid(format!("unexpected first message of a checkpoint transfer: {other:?}")));
            }
        }
    }
}

/// Receives the rest of a transfer after its offer.
pub(crate) struct Receiver {
    pub(crate) checkpoints: Arc<Checkpoints>,
    /// How long a sender of protocol 1 may send nothing.
    pub(crate) silence: Duration,
}

impl Receiver {
    /// Returns the verified checkpoint. If the connection fails or `superseded` completes first, a resumable
    /// transfer is suspended. Any other error leaves no files.
    pub(crate) async fn receive<R, W>(
        &self,
        from: &mut R,
        to: &mut W,
        offer: Offer,
        superseded: impl Future<Output = ()>,
    ) -> io::Result<(CheckpointData, SnapshotMeta)>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let Offer { start, fingerprint, is_incremental } = offer;
        if let Some(fingerprint) = fingerprint.filter(|_| is_incremental) {
            let offer = (start, fingerprint);
            return Box::pin(receive_tables::receive(&self.checkpoints, (from, to), offer, superseded)).await;
        }
        let index = start.position().index;
        let begun = self.checkpoints.receive(start.position(), start.extra, fingerprint);
        let (incoming, progress) =
            with_keep_alives(to, &ReceiverMessage::Working, begun).await.map_err(io::Error::other)?;
        if let Some(fingerprint) = fingerprint {
            let (bytes, offset) = (fingerprint.stream_bytes(), progress.bytes);
            if self.checkpoints.catch_up_error().is_none() {
                tracing::info!(index, bytes, offset, "receiving a checkpoint");
            }
            // If this fails, so does the next read, which suspends the transfer.
            let _ = write_message(to, &ReceiverMessage::Resume(progress.records)).await;
        }
        let received = self.read_records(from, incoming, fingerprint, progress, superseded);
        with_keep_alives(to, &ReceiverMessage::Working, received).await
    }

    async fn read_records<R: AsyncRead + Unpin>(
        &self,
        from: &mut R,
        mut incoming: IncomingCheckpoint,
        fingerprint: Option<Fingerprint>,
        mut progress: Progress,
        superseded: impl Future<Output = ()>,
    ) -> io::Result<(CheckpointData, SnapshotMeta)> {
        let mut superseded = pin!(superseded);
        // The sender of a resumable transfer sends keep-alives, and reconnecting loses at most one block.
        let silence = if fingerprint.is_some() { self.silence.min(SILENCE) } else { self.silence };
        loop {
            let frame = match read_frame_unless(from, silence, &mut superseded).await {
                Ok(frame) => frame,
                Err(error) => {
                    if let Some(fingerprint) = fingerprint.filter(|_| progress.records > 0) {
                        incoming.suspend(fingerprint, progress);
                    }
                    return Err(error);
                }
            };
            match frame.head::<SenderMessage>()? {
                SenderMessage::Records => {
                    let records = decode_records(frame.tail.clone())?;
                    progress.add(records.len() as u64, &frame.tail);
                    if fingerprint.is_some_and(|offered| progress.bytes > offered.stream_bytes()) {
                        return Err(invalid("the checkpoint is larger than its sender announced"));
                    }
                    incoming = incoming.push(records).await.map_err(io::Error::other)?;
                }
                SenderMessage::End { records, checksum }
                    if (records, checksum) == (progress.records, progress.checksum) =>
                {
                    return incoming.finish().await.map_err(io::Error::other);
                }
                SenderMessage::End { .. } => {
                    return Err(invalid("the checkpoint's record count or checksum is wrong"));
                }
                SenderMessage::Working => {}
                other => {
                    return Err(invalid(format!("unexpected message in a checkpoint transfer: {other:?}")));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
