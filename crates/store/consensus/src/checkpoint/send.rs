//! Sends a checkpoint: a leader's push, which reconnects and resumes, and the response to a fetch.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_storage::Generation;
use retry_policy::Policy;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::send_tables::Plan;
use super::store::CheckpointData;
use super::transfer::{
    Failure, Fingerprint, RESUME_WINDOW, ReceiverMessage, SILENCE, SenderMessage, Start, invalid, read_frame,
    with_keep_alives, write_message,
};
use crate::retry;
use crate::seams::workers::{Workers, blocking};
use crate::transport::link::Stream;
use crate::transport::message::Purpose;
use crate::transport::peer_error::PeerError;
use crate::transport::peers::Peers;
use crate::types::Vote;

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
        // For a receiver that accepts each offer, but makes no progress.
        let mut stalled = retry::STALLED_TRANSFER.start_seeded(self.peers.me.member_id ^ self.to);
        // What the receiver had when it last accepted an offer, and the end of that attempt.
        let mut interrupted: Option<(u64, Instant)> = None;
        loop {
            let mut accepted = None;
            let links = self.peers.links(self.to, self.first_addr);
            let attempt = self.attempt(&links.addr, &mut opened, &mut accepted).await;
            let error = match attempt.inspect_err(|_| links.mark_failed()) {
                Ok(vote) => return Ok(vote),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Interrupted(error)) if is_rejection(&error) => return Err(error),
                Err(Failure::Interrupted(error)) => error,
            };
            if let Some(steps) = accepted
                && interrupted.is_none_or(|(before, _)| steps > before)
            {
                let member = format!("{:x}", self.to);
                tracing::warn!(member, %error, "checkpoint transfer was interrupted; reconnecting to resume it");
                interrupted = Some((steps, Instant::now()));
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
        opened: &mut Option<Plan>,
        accepted: &mut Option<u64>,
    ) -> Result<Vote, Failure> {
        let stream = self.peers.open(&self.peers.me.hello(Purpose::Checkpoint, self.to), addr).await?;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let plan = match opened {
            Some(plan) => plan,
            None => {
                let planned =
                    with_keep_alives(&mut writer, &SenderMessage::Working, plan(self.workers, &self.data))
                        .await;
                opened.insert(planned.map_err(Failure::Final)?)
            }
        };
        let skip = match offer(&mut reader, &mut writer, Some(self.vote), &self.data).await? {
            Response::Installed(vote) => return Ok(vote),
            Response::Resume(skip) => skip,
        };
        *accepted = Some(skip);
        self.receivers.lock().insert(self.to, generation_of(&self.data)?.position.index);
        resume(&mut reader, &mut writer, self.workers, plan, skip).await
    }
}

/// True if the receiver reported that it cannot store the checkpoint.
pub(crate) fn is_rejection(error: &io::Error) -> bool {
    matches!(PeerError::of(error), Some(PeerError::CannotStore(_)))
}

async fn plan(workers: &dyn Workers, data: &CheckpointData) -> io::Result<Plan> {
    let (storage, generation) = (data.storage.clone(), generation_of(data)?.clone());
    blocking(workers, move || Plan::of(&storage, &generation)).await?
}

/// Sends what follows the first `skip` steps, and returns the receiver's vote.
async fn resume<R, W>(
    from: &mut R,
    to: &mut W,
    workers: &dyn Workers,
    plan: &Plan,
    skip: u64,
) -> Result<Vote, Failure>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (wants, wanted) = mpsc::channel(1);
    until_installed(from, plan.write(to, workers, skip, wanted), wants).await
}

/// Sends a checkpoint to a replica that fetches one.
pub(crate) async fn respond_to_fetch(
    stream: Stream,
    workers: &dyn Workers,
    data: &CheckpointData,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let plan = with_keep_alives(&mut writer, &SenderMessage::Working, plan(workers, data)).await?;
    let Response::Resume(skip) = offer(&mut reader, &mut writer, None, data).await? else {
        return Ok(());
    };
    // Reads until the receiver closes. Closing first, with keep-alives unread, would reset the connection and
    // discard the records that are still buffered.
    match resume(&mut reader, &mut writer, workers, &plan, skip).await {
        Err(Failure::Interrupted(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        ended => Ok(ended.map(drop)?),
    }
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
) -> io::Result<Response>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let generation = generation_of(data)?;
    write_message(to, &SenderMessage::Offer(Start::new(vote, generation), Fingerprint::of(generation)))
        .await?;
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
            ReceiverMessage::Resume(steps) => return Ok(Response::Resume(steps)),
            ReceiverMessage::Failed(reason) => return Err(PeerError::decode(reason, io::ErrorKind::Other)),
            ReceiverMessage::Working => {}
        }
    }
}

/// Drives `written` while the receiver's keep-alives arrive, and returns the receiver's vote.
async fn until_installed<R: AsyncRead + Unpin>(
    from: &mut R,
    written: impl Future<Output = Result<(), Failure>>,
    wants: mpsc::Sender<Bytes>,
) -> Result<Vote, Failure> {
    let response = read_response(from, Some(wants));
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

fn generation_of(data: &CheckpointData) -> io::Result<&Generation> {
    data.generation.as_ref().ok_or_else(|| invalid("there is no checkpoint"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_receiver_times_out() {
        let (mut ours, mut theirs) = tokio::io::duplex(1024);
        write_message(&mut theirs, &ReceiverMessage::Working).await.unwrap();
        let started = Instant::now();
        let (wants, _wanted) = mpsc::channel(1);
        let failure = until_installed(&mut ours, std::future::pending(), wants).await.unwrap_err();
        assert_eq!(io::Error::from(failure).kind(), io::ErrorKind::TimedOut);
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
