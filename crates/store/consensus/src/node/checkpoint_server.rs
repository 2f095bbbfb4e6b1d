//! Serves checkpoint connections: installs a checkpoint that a leader pushes, and sends one to a replica that fetches.

use std::io;
use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, watch};

use crate::adapter::Raft;
use crate::adapter::install::install_checkpoint;
use crate::adapter::log_store::LogStore;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::receive;
use crate::checkpoint::send;
use crate::checkpoint::store::{CheckpointData, Checkpoints};
use crate::checkpoint::transfer::{
    self, Fetch, Fingerprint, Offer, ReceiverMessage, SenderMessage, invalid, read_frame, with_keep_alives,
    write_message,
};
use crate::seams::workers::blocking;
use crate::transport::link::Stream;
use crate::transport::peer_error::CANNOT_STORE;
use crate::types::{SnapshotMeta, Vote, log_id};

/// Receives and installs the checkpoints that leaders push, one at a time.
pub(crate) struct Installer {
    raft: Raft,
    log: LogStore,
    checkpoints: Arc<Checkpoints>,
    /// Held from the first record until the checkpoint is installed.
    busy: Mutex<()>,
    /// Notified by each new transfer. A sender notices a dead connection sooner than its receiver, so the transfer
    /// that it resumes may still be waiting for data.
    superseded: watch::Sender<()>,
}

impl Installer {
    pub(crate) fn new(raft: Raft, log: LogStore, checkpoints: Arc<Checkpoints>) -> Self {
        Self { raft, log, checkpoints, busy: Mutex::new(()), superseded: watch::Sender::new(()) }
    }

    /// Serves one `Checkpoint` connection.
    pub(crate) async fn serve(&self, stream: Stream) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let done = match self.receive_and_install(&mut reader, &mut writer).await {
            Ok(vote) => ReceiverMessage::Installed(vote.into()),
            Err(error) => match local_cause(&error) {
                Some(cause) => ReceiverMessage::Failed(format!("{CANNOT_STORE}{cause}")),
                None => {
                    tracing::warn!(%error, "failed to receive the leader's checkpoint");
                    return write_message(&mut writer, &ReceiverMessage::Failed(error.to_string())).await;
                }
            },
        };
        write_message(&mut writer, &done).await?;
        if matches!(done, ReceiverMessage::Failed(_)) {
            // Closing with records unread would reset the connection before the leader has read the reason.
            let _ =
                tokio::time::timeout(transfer::SILENCE, tokio::io::copy(&mut reader, &mut tokio::io::sink()))
                    .await;
        }
        Ok(())
    }

    async fn receive_and_install<R, W>(&self, reader: &mut R, writer: &mut W) -> io::Result<Vote>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let no_vote = || invalid("the leader's checkpoint has no vote");
        let offer = receive::read_offer(reader).await?.ok_or_else(no_vote)?;
        let vote = offer.start.vote().ok_or_else(no_vote)?;
        // Before anything is superseded, so that a deposed leader does not disturb its successor's transfer.
        if let Some(vote) =
            with_keep_alives(writer, &ReceiverMessage::Working, self.unneeded(vote, &offer)).await?
        {
            return Ok(vote);
        }
        self.superseded.send_replace(());
        let mut superseded = self.superseded.subscribe();
        let _busy = with_keep_alives(writer, &ReceiverMessage::Working, self.busy.lock()).await;
        // The previous transfer may have completed meanwhile.
        if let Some(vote) =
            with_keep_alives(writer, &ReceiverMessage::Working, self.unneeded(vote, &offer)).await?
        {
            return Ok(vote);
        }
        let superseded = async move { drop(superseded.changed().await) };
        let index = offer.start.position().index;
        let received = Box::pin(receive::receive(&self.checkpoints, reader, writer, offer, superseded)).await;
        if let Some(cause) = received.as_ref().err().and_then(local_cause) {
            self.checkpoints.block_catch_up(index, cause);
        }
        let (data, meta) = received?;
        with_keep_alives(writer, &ReceiverMessage::Working, self.install(vote, data, meta)).await
    }

    /// Returns the vote to respond with if no records are needed: the sender is deposed, or this replica already
    /// has the checkpoint's position, for example because only the last response of a transfer was lost. An empty
    /// append at that position tells both.
    async fn unneeded(&self, vote: Vote, offer: &Offer) -> io::Result<Option<Vote>> {
        let position = offer.start.position();
        let prev_log_id = Some(log_id(position.term, position.index));
        let probe = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        Ok(match self.raft.append_entries(probe).await.map_err(io::Error::other)? {
            // The leader counts the position as replicated, so it must be durable.
            Ok(_) => self.log.sync().await.map(|()| Some(vote))?,
            Err(AppendError::HigherVote(higher)) => Some(higher),
            Err(AppendError::Conflict { .. }) => None,
        })
    }

    async fn install(&self, vote: Vote, snapshot: CheckpointData, meta: SnapshotMeta) -> io::Result<Vote> {
        let checkpoints = self.checkpoints.clone();
        let generation = snapshot.generation.clone();
        generation.iter().for_each(|generation| checkpoints.offer(generation));
        let snapshot = openraft::storage::Snapshot { meta, snapshot };
        let installed = install_checkpoint(&self.raft, &self.log, vote, snapshot).await;
        let discard =
            move || generation.iter().for_each(|generation| checkpoints.discard_unless_used(generation));
        blocking(&*self.checkpoints.workers, discard).await?;
        installed
    }
}

/// Returns the cause of a failed transfer if it is on this replica, so that an immediate retry would fail too.
fn local_cause(error: &io::Error) -> Option<&CheckpointError> {
    let cause = error.get_ref()?.downcast_ref()?;
    matches!(cause, CheckpointError::Generation(_) | CheckpointError::Table(_)).then_some(cause)
}

/// Serves one `FetchCheckpoint` connection, from a replica that has no state to start from.
pub(crate) async fn serve_fetch(mut stream: Stream, checkpoints: &Arc<Checkpoints>) -> io::Result<()> {
    let fetch = read_frame(&mut stream, transfer::SILENCE).await?.head()?;
    let Some(data) = with_keep_alives(&mut stream, &SenderMessage::Working, select(checkpoints, fetch)).await
    else {
        return write_message(&mut stream, &SenderMessage::None).await;
    };
    let sent = send::respond_to_fetch(stream, &*checkpoints.workers, &data);
    checkpoints.storage.readers.unless_released(data.generation.as_ref().map(|it| it.number), sent).await
}

/// The checkpoint that the replica already has a part of, else the newest; builds one if that is too old.
async fn select(
    checkpoints: &Arc<Checkpoints>,
    Fetch { at_least, partial }: Fetch,
) -> Option<CheckpointData> {
    let recent = || {
        let newest = checkpoints.current()?.snapshot;
        (newest.generation.as_ref()?.position.index >= at_least).then_some(newest)
    };
    if let Some(partial) = partial
        && let Some(found) = checkpoints.find(move |generation| Fingerprint::of(generation) == partial).await
    {
        return Some(found);
    }
    if recent().is_none() {
        checkpoints.build().await.ok()?;
    }
    recent()
}
