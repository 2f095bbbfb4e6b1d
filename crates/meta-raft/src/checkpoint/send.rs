//! Sends a checkpoint: a leader's push, which reconnects and resumes, and the response to a fetch.

use std::collections::BTreeMap;
use std::io;

use bytes::{Bytes, BytesMut};
use meta_store::Generation;
use meta_store::generation::RecordStream;
use parking_lot::Mutex;
use retry_policy::Policy;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::send_tables::Plan;
use super::store::CheckpointData;
use super::transfer::{
    self, Failure, Fingerprint, Progress, RESUME_WINDOW, ReceiverMessage, SILENCE, SenderMessage, Start,
    invalid, put_record, read_frame, with_keep_alives, write_frame, write_message,
};
use crate::retry;
use crate::seams::workers::{Workers, blocking};
use crate::transport::link::Stream;
use crate::transport::message::Purpose;
use crate::transport::peer_error::PeerError;
use crate::transport::peers::Peers;
use crate::types::Vote;

/// Minimum and maximum bytes of records in one frame. A transfer resumes at a frame boundary.
const MIN_BLOCK_BYTES: u64 = 1024;
const MAX_BLOCK_BYTES: u64 = 256 * 1024;
/// Within those bounds, a checkpoint is split into this many frames.
const BLOCKS: u64 = 8;

/// A leader's transfer of one checkpoint to one member.
pub(crate) struct Push<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) workers: &'a dyn Workers,
    /// See [`Checkpoints::receivers`](super::store::Checkpoints::receivers).
    pub(crate) receivers: &'a Mutex<BTreeMap<u64, u64>>,
    pub(crate) to: u64,
    /// Used until the membership lists the member's address.
    pub(crate) first_addr: &'a str,
    pub(crate) vote: Vote,
    pub(crate) data: CheckpointData,
}

impl Push<'_> {
    /// Returns the member's vote once it has the checkpoint.
    ///
    /// An interrupted transfer is retried here, because openraft would retry with its newest checkpoint.
    pub(crate) async fn run(self) -> io::Result<Vote> {
        // Opened once the member is reachable. It keeps the tables on disk between attempts.
        let mut opened = None;
        let mut backoff = Policy::CONNECTION.start_seeded(self.peers.me.member_id ^ self.to);
        // A receiver of an earlier release does not report its full disk, but makes no progress.
        let mut stalled = retry::STALLED_TRANSFER.start_seeded(self.peers.me.member_id ^ self.to);
        // What the receiver had when it last accepted an offer, and the end of that attempt.
        let mut interrupted: Option<(u64, Instant)> = None;
        loop {
            let mut accepted = None;
            let links = self.peers.links(self.to, self.first_addr);
            let attempt = self.attempt(&links.addr, &mut opened, interrupted.is_some(), &mut accepted).await;
            let error = match attempt.inspect_err(|_| links.mark_failed()) {
                Ok(vote) => return Ok(vote),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Interrupted(error)) if is_rejection(&error) => return Err(error),
                Err(Failure::Interrupted(error)) => error,
            };
            if let Some(records) = accepted
                && interrupted.is_none_or(|(before, _)| records > before)
            {
                let member = format!("{:x}", self.to);
                tracing::warn!(member, %error, "checkpoint transfer was interrupted; reconnecting to resume it");
                interrupted = Some((records, Instant::now()));
                backoff.reset();
                stalled.reset();
            }
            if interrupted.is_none_or(|(_, at)| at.elapsed() > RESUME_WINDOW) {
                return Err(error);
            }
            tokio::time::sleep(if accepted.is_some() { &mut stalled } else { &mut backoff }.next_delay())
                .await;
        }
    }

    async fn attempt(
        &self,
        addr: &str,
        opened: &mut Option<Option<Plan>>,
        resuming: bool,
        accepted: &mut Option<u64>,
    ) -> Result<Vote, Failure> {
        let (stream, resumable) = transfer::connect(self.peers, Purpose::Checkpoint, self.to, addr).await?;
        let (mut reader, mut writer) = tokio::io::split(stream);
        if !resumable {
            let written = write_whole(&mut writer, self.workers, Some(self.vote), &self.data);
            return until_installed(&mut reader, written, None).await.map_err(Failure::Final);
        }
        if opened.is_none() {
            let plan =
                with_keep_alives(&mut writer, &SenderMessage::Working, plan(self.workers, &self.data)).await;
            *opened = Some(plan.map_err(Failure::Final)?);
        }
        let plan = opened.as_ref().and_then(Option::as_ref);
        let skip = match offer(&mut reader, &mut writer, Some(self.vote), &self.data, plan).await? {
            Response::Installed(vote) => return Ok(vote),
            Response::Resume(0) if resuming && plan.is_none() => {
                return Err(Failure::Final(io::Error::other(
                    "cannot resume: the member discarded the partial checkpoint",
                )));
            }
            Response::Resume(skip) => skip,
        };
        *accepted = Some(skip);
        self.receivers.lock().insert(self.to, generation_of(&self.data)?.position.index);
        resume(&mut reader, &mut writer, self.workers, (&self.data, plan), skip).await
    }
}

/// True if the receiver reported that it cannot store the checkpoint.
pub(crate) fn is_rejection(error: &io::Error) -> bool {
    matches!(PeerError::of(error), Some(PeerError::CannotStore(_)))
}

/// Returns the steps of an incremental checkpoint, or `None` for a full one.
async fn plan(workers: &dyn Workers, data: &CheckpointData) -> io::Result<Option<Plan>> {
    let (storage, generation) = (data.storage.clone(), generation_of(data)?.clone());
    blocking(workers, move || Plan::of(&storage, &generation)).await?
}

/// Sends what follows the first `skip` records or steps, and returns the receiver's vote.
async fn resume<R, W>(
    from: &mut R,
    to: &mut W,
    workers: &dyn Workers,
    (data, plan): (&CheckpointData, Option<&Plan>),
    skip: u64,
) -> Result<Vote, Failure>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let Some(plan) = plan else {
        return until_installed(from, write_records(to, workers, data, Some(skip)), None).await;
    };
    let (wants, wanted) = mpsc::channel(1);
    until_installed(from, plan.write(to, workers, skip, wanted), Some(wants)).await
}

/// Sends a checkpoint to a replica that fetches with the resumable protocol.
pub(crate) async fn respond_to_fetch(
    stream: Stream,
    workers: &dyn Workers,
    data: &CheckpointData,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let plan = with_keep_alives(&mut writer, &SenderMessage::Working, plan(workers, data)).await?;
    let Response::Resume(skip) = offer(&mut reader, &mut writer, None, data, plan.as_ref()).await? else {
        return Ok(());
    };
    // Reads until the receiver closes. Closing first, with keep-alives unread, would reset the connection and
    // discard the records that are still buffered.
    match resume(&mut reader, &mut writer, workers, (data, plan.as_ref()), skip).await {
        Err(Failure::Interrupted(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        ended => Ok(ended.map(drop)?),
    }
}

/// Writes a complete transfer of protocol 1.
pub(crate) async fn write_whole<W: AsyncWrite + Unpin>(
    to: &mut W,
    workers: &dyn Workers,
    vote: Option<Vote>,
    data: &CheckpointData,
) -> io::Result<()> {
    write_message(to, &SenderMessage::Start(Start::new(vote, generation_of(data)?))).await?;
    Ok(write_records(to, workers, data, None).await?)
}

#[derive(Debug, PartialEq, Eq)]
enum Response {
    Resume(u64),
    Installed(Vote),
}

async fn offer<R, W>(
    from: &mut R,
    to: &mut W,
    vote: Option<Vote>,
    data: &CheckpointData,
    plan: Option<&Plan>,
) -> io::Result<Response>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let generation = generation_of(data)?;
    let message = if plan.is_some() { SenderMessage::OfferTables } else { SenderMessage::Offer };
    write_message(to, &message(Start::new(vote, generation), Fingerprint::of(generation))).await?;
    read_response(from, None).await
}

/// Reads the receiver's next message other than a keep-alive or a response to a list, which goes to `wants`.
async fn read_response<R: AsyncRead + Unpin>(
    from: &mut R,
    wants: Option<mpsc::Sender<Bytes>>,
) -> io::Result<Response> {
    loop {
        let frame = read_frame(from, SILENCE).await?;
        match frame.head::<ReceiverMessage>()? {
            ReceiverMessage::Want => {
                let passed = wants.as_ref().and_then(|wants| wants.try_send(frame.tail).ok());
                passed.ok_or_else(|| invalid("the receiver responded to a list that was not sent"))?;
            }
            ReceiverMessage::Installed(vote) => return Ok(Response::Installed(vote.into())),
            ReceiverMessage::Resume(records) => return Ok(Response::Resume(records)),
            ReceiverMessage::Failed(reason) => return Err(PeerError::decode(reason, io::ErrorKind::Other)),
            ReceiverMessage::Working => {}
        }
    }
}

/// Drives `written` while the receiver's keep-alives arrive, and returns the receiver's vote.
async fn until_installed<R, E>(
    from: &mut R,
    written: impl Future<Output = Result<(), E>>,
    wants: Option<mpsc::Sender<Bytes>>,
) -> Result<Vote, E>
where
    R: AsyncRead + Unpin,
    E: From<io::Error>,
{
    let response = read_response(from, wants);
    tokio::pin!(response, written);
    let early = tokio::select! {
        biased;
        response = &mut response => Some(response),
        written = &mut written => written.map(|()| None)?,
    };
    let response = match early {
        Some(response) => response,
        None => response.await,
    };
    match response? {
        Response::Installed(vote) => Ok(vote),
        Response::Resume(_) => {
            Err(invalid("the receiver asked to resume in the middle of a transfer").into())
        }
    }
}

/// Writes the records after the first `resume_at`, and the end. `None` selects protocol 1.
async fn write_records<W: AsyncWrite + Unpin>(
    to: &mut W,
    workers: &dyn Workers,
    data: &CheckpointData,
    resume_at: Option<u64>,
) -> Result<(), Failure> {
    let (skip, keep_alives) = (resume_at.unwrap_or(0), resume_at.is_some());
    let (source, generation) = (data.storage.generations.clone(), generation_of(data)?.clone());
    let block_bytes = (generation.bytes / BLOCKS).clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES) as usize;
    let opened = blocking(workers, move || {
        let records = source.open(&generation).map_err(io::Error::other)?;
        let mut blocks = Blocks { records, block_bytes, progress: Progress::default() };
        while blocks.read(skip)?.is_some() {}
        Ok(blocks)
    });
    let mut blocks = wait_for_disk(to, keep_alives, opened).await?.map_err(Failure::Final)?;
    loop {
        let block;
        let read = blocking(workers, move || (blocks.read(u64::MAX), blocks));
        (block, blocks) = wait_for_disk(to, keep_alives, read).await?;
        // A damaged generation fails here, before the end, so the receiver never installs it.
        let Some(block) = block.map_err(Failure::Final)? else { break };
        write_frame(to, &SenderMessage::Records, vec![block]).await?;
    }
    let Progress { records, checksum, .. } = blocks.progress;
    Ok(write_frame(to, &SenderMessage::End { records, checksum }, Vec::new()).await?)
}

/// Waits for `read`. A receiver of protocol 1 rejects keep-alives between records.
async fn wait_for_disk<T, W: AsyncWrite + Unpin>(
    to: &mut W,
    keep_alives: bool,
    read: impl Future<Output = T>,
) -> T {
    if keep_alives { with_keep_alives(to, &SenderMessage::Working, read).await } else { read.await }
}

fn generation_of(data: &CheckpointData) -> io::Result<&Generation> {
    data.generation.as_ref().ok_or_else(|| invalid("there is no checkpoint"))
}

/// Reads a generation block by block.
struct Blocks {
    records: RecordStream,
    block_bytes: usize,
    progress: Progress,
}

impl Blocks {
    /// Returns the next block, or `None` at the end or after `limit` records in total. Performs blocking disk I/O.
    fn read(&mut self, limit: u64) -> io::Result<Option<Bytes>> {
        let (mut block, mut count) = (BytesMut::new(), 0);
        while block.len() < self.block_bytes
            && self.progress.records + count < limit
            && let Some(record) = self.records.next()
        {
            put_record(&mut block, &record.map_err(io::Error::other)?);
            count += 1;
        }
        self.progress.add(count, &block);
        Ok((!block.is_empty()).then(|| block.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_receiver_times_out() {
        let (mut ours, mut theirs) = tokio::io::duplex(1024);
        write_message(&mut theirs, &ReceiverMessage::Working).await.unwrap();
        let started = Instant::now();
        let blocked = std::future::pending::<io::Result<()>>();
        assert_eq!(
            until_installed(&mut ours, blocked, None).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        assert_eq!(started.elapsed(), SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_receiver_does_not_time_out() {
        let (mut ours, mut theirs) = tokio::io::duplex(1024);
        let vote = Vote::new(7, 1);
        let receiver = async {
            with_keep_alives(&mut theirs, &ReceiverMessage::Working, tokio::time::sleep(SILENCE * 100)).await;
            write_message(&mut theirs, &ReceiverMessage::Installed(vote.into())).await.unwrap();
        };
        let (response, ()) = tokio::join!(read_response(&mut ours, None), receiver);
        assert_eq!(response.unwrap(), Response::Installed(vote));
    }
}
