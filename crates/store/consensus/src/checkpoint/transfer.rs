//! Defines the protocol that streams a checkpoint over a dedicated connection; `send` and `receive` implement it.
//!
//! ```text
//!  sender                                           receiver
//!                                            <--    Fetch{at least, partial?}, only if the receiver fetches
//!  Offer{vote?, position, fingerprint}       -->    continues its interrupted transfer, or begins a new one
//!                                            <--    Resume{steps it has}
//!  Records (tail: the state, without keys)   -->
//!  List{kind} (tail: ids of live records)    -->    looks for them in all its tables
//!                                            <--    Want (tail: a bit for each)
//!  Payloads (tail: the wanted records)  ...  -->    writes them to new tables
//!  End{steps}                                -->    writes the generation, and loads it
//!                                            <--    Working, once a second throughout
//!                                            <--    Installed{vote} or Failed, only if a leader pushes
//! ```
//!
//! Each `Records`, and each `List` with its payloads, is one *step*.
//!
//! A transfer has no deadline. Each side has an idle timeout instead, because a machine that loses power does not
//! close its connections.
//!
//! A receiver keeps one interrupted transfer for [`RESUME_WINDOW`], or until it stops. The transfer continues with the
//! same checkpoint even if a newer one exists, and the leader keeps the log after it: see
//! `maintenance::checkpoints`.
//!
//! After `PeerError::CannotStore`, the leader backs off, and then offers its newest checkpoint.
//!
//! A leader sends its vote with the checkpoint, and openraft decides whether to install it. A replica without a
//! usable state fetches one before openraft starts.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use raft_storage::generation::Record;
use raft_storage::{Generation, Position};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::transport::frame::{self, Frame, Outgoing};
use crate::transport::idle;
use crate::transport::wire::WireVote;
use crate::types::Vote;

/// Interval between the keep-alives of a side that is busy.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A side that should send keep-alives is considered dead after this long without one.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);
/// How long an interrupted transfer can be resumed.
pub(crate) const RESUME_WINDOW: Duration = Duration::from_secs(600);
/// Bytes of the two lengths before each record.
pub(crate) const RECORD_PREFIX_BYTES: usize = 8;
/// Bytes of one record in a list.
pub(crate) const LISTED_BYTES: usize = 20;

/// The sender's messages. The encoding is positional, so the variants that are never sent keep their places.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SenderMessage {
    Unused0,
    /// Records of the state, in the tail: `key length u32 | value length u32 | key | value`.
    Records,
    Unused2,
    /// Instead of an offer: there is no checkpoint to send.
    None,
    /// A keep-alive, while the sender builds or reads the checkpoint.
    Working,
    Unused5,
    /// Starts the transfer.
    Offer(Start, Fingerprint),
    /// Live records of one table, in the tail: `id (i64, u64) | payload length u32`, by ascending id.
    List {
        /// True for a table of values, and false for one of versions.
        are_values: bool,
    },
    /// The concatenated payloads of the next wanted records, in the tail.
    Payloads,
    /// Ends the transfer.
    End {
        /// The number of steps, including those that a resumed transfer skipped.
        steps: u64,
    },
}

/// Describes the checkpoint that follows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The leader's vote; none for a checkpoint that was fetched.
    vote: Option<WireVote>,
    term: u64,
    index: u64,
    pub(crate) extra: Vec<u8>,
}

impl Start {
    pub(crate) fn new(vote: Option<Vote>, generation: &Generation) -> Self {
        let Position { term, index } = generation.position;
        Self { vote: vote.map(Into::into), term, index, extra: generation.extra.clone() }
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.vote.map(Into::into)
    }

    pub(crate) fn position(&self) -> Position {
        Position { term: self.term, index: self.index }
    }
}

/// Identifies a checkpoint's content, on any replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    term: u64,
    index: u64,
    records: u64,
    bytes: u64,
    checksum: u32,
}

impl Fingerprint {
    pub(crate) fn of(generation: &Generation) -> Self {
        let Generation { position: Position { term, index }, records, bytes, checksum, .. } = *generation;
        Self { term, index, records, bytes, checksum }
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// Returns the total size of the tails of all `Records`.
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.records.saturating_mul(RECORD_PREFIX_BYTES as u64).saturating_add(self.bytes)
    }
}

/// The first message of a transfer.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) start: Start,
    pub(crate) fingerprint: Fingerprint,
}

/// How much of a checkpoint has been transferred, over all connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of complete steps.
    pub(crate) steps: u64,
    pub(crate) bytes: u64,
}

/// Requests a checkpoint.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The lowest index that the replica can start from.
    pub(crate) at_least: u64,
    /// The checkpoint that it has a part of.
    pub(crate) partial: Option<Fingerprint>,
}

/// The receiver's messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReceiverMessage {
    /// openraft installed the checkpoint or did not need it; this is the receiver's vote now.
    Installed(WireVote),
    /// The transfer failed, for this reason.
    Failed(String),
    /// A keep-alive.
    Working,
    /// Responds to an offer: the sender skips this many steps.
    Resume(u64),
    /// Responds to a list. The tail has a bit for each record, least significant first, which is set if it is wanted.
    Want,
}

/// Why an attempt to send failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// Another attempt may continue where this one stopped.
    Interrupted(io::Error),
    /// The transfer cannot resume: the checkpoint is removed or damaged.
    Final(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Interrupted(error)
    }
}

impl From<Failure> for io::Error {
    fn from((Failure::Interrupted(error) | Failure::Final(error)): Failure) -> Self {
        error
    }
}

/// Appends a record to the tail of a `Records` message.
pub(super) fn put_record(block: &mut BytesMut, (key, value): &Record) {
    block.put_u32_le(key.len() as u32);
    block.put_u32_le(value.len() as u32);
    block.put_slice(key);
    block.put_slice(value);
}

/// Decodes the records of a block.
pub(super) fn decode_records(mut block: Bytes) -> io::Result<Vec<Record>> {
    let truncated = || invalid("a checkpoint block ends inside a record");
    let mut records = Vec::new();
    while !block.is_empty() {
        if block.len() < RECORD_PREFIX_BYTES {
            return Err(truncated());
        }
        let (key, value) = (block.get_u32_le() as usize, block.get_u32_le() as usize);
        if block.len() < key.saturating_add(value) {
            return Err(truncated());
        }
        records.push((block.split_to(key).to_vec(), block.split_to(value).to_vec()));
    }
    Ok(records)
}

/// Reads a frame, and treats a closed connection as an error.
pub(crate) async fn read_frame<R: AsyncRead + Unpin>(from: &mut R, silence: Duration) -> io::Result<Frame> {
    idle::read(from, silence).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Like [`read_frame`], but fails once `superseded` completes.
pub(super) async fn read_frame_unless<R: AsyncRead + Unpin>(
    from: &mut R,
    silence: Duration,
    superseded: impl Future<Output = ()>,
) -> io::Result<Frame> {
    tokio::select! {
        biased;
        () = superseded => Err(io::Error::other("a newer transfer superseded this one")),
        frame = read_frame(from, silence) => frame,
    }
}

/// Writes and flushes a message, however long that takes.
pub(super) async fn write_frame<W: AsyncWrite + Unpin, M: Serialize>(
    to: &mut W,
    message: &M,
    tail: Vec<Bytes>,
) -> io::Result<()> {
    frame::write(to, &Outgoing::new(message, tail)?).await?;
    to.flush().await
}

/// Writes and flushes a message without a tail. Times out after [`SILENCE`], so use it only on an idle stream.
pub(crate) async fn write_message<W: AsyncWrite + Unpin, M: Serialize>(
    to: &mut W,
    message: &M,
) -> io::Result<()> {
    tokio::time::timeout(SILENCE, write_frame(to, message, Vec::new())).await?
}

/// Waits for `work` and sends `keep_alive` meanwhile. The work completes even if the peer is gone.
pub(crate) async fn with_keep_alives<T, W, M>(to: &mut W, keep_alive: &M, work: impl Future<Output = T>) -> T
where
    W: AsyncWrite + Unpin,
    M: Serialize,
{
    tokio::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = tokio::time::sleep(KEEP_ALIVE) => {}
        }
        if write_message(to, keep_alive).await.is_err() {
            return work.await;
        }
    }
}

pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

#[cfg(test)]
mod tests {
    use kv_types::codec::encode_body;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        fn check(name: &str, message: &impl Serialize) {
            let lines = include_str!("../../testdata/checkpoint-transfer.hex").lines();
            let golden = lines.filter_map(|line| line.split_once(' ')).find(|line| line.0 == name).unwrap().1;
            let hex: String =
                encode_body(message).unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, golden.replace(' ', ""), "{name}");
        }
        let vote = WireVote::from(Vote::new_committed(7, 2));
        let start = Start { vote: Some(vote), term: 3, index: 4, extra: vec![0xff] };
        let fingerprint = Fingerprint { term: 3, index: 4, records: 5, bytes: 6, checksum: 9 };
        check("records", &SenderMessage::Records);
        check("none", &SenderMessage::None);
        check("sender-working", &SenderMessage::Working);
        check("offer-tables", &SenderMessage::Offer(start, fingerprint));
        check("list", &SenderMessage::List { are_values: true });
        check("payloads", &SenderMessage::Payloads);
        check("end-of-tables", &SenderMessage::End { steps: 5 });
        check("want", &ReceiverMessage::Want);
        check("fetch", &Fetch { at_least: 4, partial: Some(fingerprint) });
        check("installed", &ReceiverMessage::Installed(vote));
        check("failed", &ReceiverMessage::Failed("x".to_owned()));
        check("receiver-working", &ReceiverMessage::Working);
        check("resume", &ReceiverMessage::Resume(5));
    }

    #[tokio::test(start_paused = true)]
    async fn work_completes_when_the_peer_is_gone() {
        for closed in [true, false] {
            let (ours, mut theirs) = tokio::io::duplex(16);
            let ours = (!closed).then_some(ours);
            let work =
                with_keep_alives(&mut theirs, &ReceiverMessage::Working, tokio::time::sleep(SILENCE * 10));
            tokio::time::timeout(SILENCE * 11, work).await.unwrap();
            drop(ours);
        }
    }
}
