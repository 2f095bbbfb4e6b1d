//! Maintains one connection to one peer: connects on demand and matches responses to calls by id.
//!
//! Calls are written in the order in which they start. When the connection breaks, every call in flight fails with
//! an unknown outcome, and the next call reconnects. While a peer is down, [`retry::RECONNECT`] spaces the connection
//! attempts, and calls in between fail immediately. A failed machine does not close its connections, so a connection
//! with pending calls is dropped after [`SILENT`] without a response.
//!
//! A call's timeout is an idle timeout: it restarts with every response to an earlier call, and with every
//! [`progress_report`] that the peer sends while this call or an earlier one is still arriving. A completed write does
//! not count as progress, because the kernel and proxies buffer megabytes for a frozen peer.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use retry_policy::Backoff;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::frame::{self, Frame, Outgoing};
use super::message::{Hello, HelloReply, Reply, Request};
use super::meter::{Metered, PeerMeter};
use super::peer_error::{PeerError, Rival};
use crate::retry;
use crate::seams::net::{Connection, Net};

/// Capacity of the writer's queue, in frames. When it is full, callers wait in order.
const WRITE_QUEUE: usize = 64;
/// Size of the read buffer and of the write buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// How long a connection with pending calls may go without a response. It exceeds the latency of any healthy call.
pub(crate) const SILENT: Duration = Duration::from_secs(6);
/// The connect timeout doubles after each attempt that exceeds it, up to this factor. A peer that does not know the caller
/// yet asks other members about it first, which takes several more round trips.
pub(crate) const MAX_CONNECT_FACTOR: u32 = 4;
/// Set in the id of a progress report. The other bits are the id of the last call that has arrived completely.
const PROGRESS: u64 = 1 << 63;

/// The reason why a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    /// The request was never sent.
    #[error("cannot reach {addr}: {reason}")]
    Unreachable {
        /// The peer's address.
        addr: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The request was sent, and then the connection broke or the call timed out.
    #[error("no response from the peer: {0}")]
    NoResponse(String),
}

/// A call's head on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call<T> {
    pub(crate) id: u64,
    pub(crate) body: T,
}

/// Tells a caller that the call after `received` is still arriving. It has the form of a response to an unknown
/// call, which replicas that do not know progress reports ignore.
pub(crate) fn progress_report(received: u64) -> io::Result<Outgoing> {
    Outgoing::new(&Call { id: PROGRESS | received, body: Reply::Stopped }, vec![])
}

/// One open connection.
struct Conn {
    to_writer: mpsc::Sender<(u64, Outgoing)>,
    waiting: Mutex<Waiting>,
    broken: AtomicBool,
}

/// The calls in flight on one connection.
struct Waiting {
    /// Ids ascend in the order in which the calls are written.
    calls: BTreeMap<u64, InFlight>,
    last_id: u64,
    /// When the last frame arrived, or the first pending call was added.
    since: Instant,
    /// [`SILENT`] after the last progress report.
    slow_until: Option<Instant>,
}

struct InFlight {
    response: oneshot::Sender<Reply>,
    /// When this call last made progress.
    progress_at: Instant,
    /// The call does not time out before this. A link that is known to be slow delivers in bursts, with pauses
    /// that can exceed a call's timeout.
    slow_until: Option<Instant>,
}

impl Waiting {
    fn new() -> Self {
        Self { calls: BTreeMap::new(), last_id: 0, since: Instant::now(), slow_until: None }
    }

    fn add(&mut self, id: u64, response: oneshot::Sender<Reply>) {
        let now = Instant::now();
        if self.calls.is_empty() {
            self.since = now;
        }
        self.last_id = id;
        self.calls.insert(id, InFlight { response, progress_at: now, slow_until: self.slow_until });
    }

    /// Records a response or a progress report as progress of all later calls. Returns the waiter of a response.
    fn on_frame(&mut self, id: u64) -> Option<oneshot::Sender<Reply>> {
        self.since = Instant::now();
        if id & PROGRESS != 0 {
            self.slow_until = Some(self.since + SILENT);
        }
        for (_, later) in self.calls.range_mut((id & !PROGRESS) + 1..) {
            (later.progress_at, later.slow_until) = (self.since, self.slow_until);
        }
        self.calls.remove(&id).map(|call| call.response)
    }

    fn deadline(&self, id: u64, timeout: Duration) -> Option<Instant> {
        let call = self.calls.get(&id)?;
        call.progress_at.checked_add(timeout).max(call.slow_until)
    }
}

/// A client for one peer address that reconnects on demand.
pub(crate) struct Link {
    net: Arc<dyn Net>,
    hello: Hello,
    addr: String,
    connect_timeout: Duration,
    pub(crate) meter: Arc<PeerMeter>,
    /// Gets the peer if it turns out to be a rival.
    rival: watch::Sender<Option<Rival>>,
    state: tokio::sync::Mutex<LinkState>,
}

struct LinkState {
    open: Option<(Arc<Conn>, AbortOnDropHandle<()>)>,
    /// After a failed attempt: when the next one is allowed, and the error that calls get until then.
    retry_at: Option<(Instant, String)>,
    backoff: Backoff,
    /// The next attempt may take this many connect timeouts.
    connect_factor: u32,
}

/// A call that awaits its response.
pub(crate) struct Pending {
    id: u64,
    /// Weak, so that dropping a connection fails its calls.
    conn: Weak<Conn>,
    response: oneshot::Receiver<Reply>,
}

impl Pending {
    /// Waits for the response, until the call has made no progress for `timeout`.
    pub(crate) async fn wait(mut self, timeout: Duration) -> Result<Reply, LinkError> {
        let mut left = timeout;
        while !left.is_zero() {
            if let Ok(response) = tokio::time::timeout(left, &mut self.response).await {
                return response.map_err(|_| LinkError::NoResponse("connection lost".into()));
            }
            let deadline =
                self.conn.upgrade().and_then(|conn| conn.waiting.lock().deadline(self.id, timeout));
            left = deadline.map_or(Duration::ZERO, |deadline| deadline.duration_since(Instant::now()));
        }
        self.response.try_recv().map_err(|_| LinkError::NoResponse(format!("no progress for {timeout:?}")))
    }
}

impl Link {
    pub(crate) fn new(
        net: Arc<dyn Net>,
        hello: Hello,
        addr: String,
        connect_timeout: Duration,
        meter: Arc<PeerMeter>,
        rival: watch::Sender<Option<Rival>>,
    ) -> Self {
        let backoff = retry::RECONNECT.start_seeded(hello.from ^ hello.to);
        let state =
            tokio::sync::Mutex::new(LinkState { open: None, retry_at: None, backoff, connect_factor: 1 });
        Self { net, hello, addr, connect_timeout, meter, rival, state }
    }

    /// Sends a request without waiting for its response, so that calls can be pipelined.
    pub(crate) async fn start(
        &self,
        request: Request,
        tail: Vec<bytes::Bytes>,
    ) -> Result<Pending, LinkError> {
        let conn = self.connection().await.map_err(|reason| self.unreachable(reason))?;
        let permit = loop {
            match tokio::time::timeout(SILENT, conn.to_writer.reserve()).await {
                Ok(permit) => break permit.map_err(|_| self.unreachable("connection lost"))?,
                Err(_) if conn.is_silent() => return Err(self.unreachable("timed out waiting to send")),
                Err(_) => {}
            }
        };
        let mut waiting = conn.waiting.lock();
        let id = waiting.last_id + 1;
        let frame = Outgoing::new(&Call { id, body: request }, tail).map_err(|e| self.unreachable(e))?;
        let (tx, response) = oneshot::channel();
        // The reader clears the table after it set `broken`, so a call is either cleared or never added.
        if conn.broken.load(Ordering::SeqCst) {
            return Err(self.unreachable("connection lost"));
        }
        waiting.add(id, tx);
        permit.send((id, frame));
        Ok(Pending { id, conn: Arc::downgrade(&conn), response })
    }

    /// Sends a request and waits for its response.
    pub(crate) async fn call(
        &self,
        request: Request,
        tail: Vec<bytes::Bytes>,
        timeout: Duration,
    ) -> Result<Reply, LinkError> {
        let started = tokio::time::timeout(timeout, self.start(request, tail)).await;
        let pending = started.map_err(|_| self.unreachable("timed out waiting to send"))??;
        pending.wait(timeout).await
    }

    /// Connects unless the connection is open. Returns false if that fails.
    pub(crate) async fn open(&self) -> bool {
        self.connection().await.is_ok()
    }

    async fn connection(&self) -> Result<Arc<Conn>, String> {
        let mut state = self.state.lock().await;
        if let Some((conn, _)) = &state.open {
            if !conn.broken.load(Ordering::SeqCst) && !conn.is_silent() {
                return Ok(conn.clone());
            }
            state.open = None;
        }
        if let Some((at, reason)) = &state.retry_at
            && Instant::now() < *at
        {
            return Err(reason.clone());
        }
        let factor = state.connect_factor;
        let opened = open(self.net.as_ref(), &self.hello, &self.addr, self.connect_timeout * factor).await;
        let timed_out = opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
        state.connect_factor = if timed_out { (factor * 2).min(MAX_CONNECT_FACTOR) } else { 1 };
        match opened {
            Ok(mut stream) => {
                stream.get_mut().attach(self.meter.clone());
                let (conn, task) = Conn::spawn(stream);
                state.open = Some((conn.clone(), task));
                state.retry_at = None;
                Ok(conn)
            }
            Err(e) => {
                if let Some(&PeerError::Replaced(_, revision)) = PeerError::of(&e) {
                    self.rival.send_replace(Some(Rival { addr: self.addr.clone(), revision }));
                }
                let delay = state.backoff.next_delay();
                state.retry_at = Some((Instant::now() + delay, e.to_string()));
                Err(e.to_string())
            }
        }
    }

    /// Counts a request that was not sent, and returns its error. A missing response is not counted, because it may
    /// only mean that the peer waits for its disk.
    fn unreachable(&self, reason: impl ToString) -> LinkError {
        self.meter.count_failure();
        LinkError::Unreachable { addr: self.addr.clone(), reason: reason.to_string() }
    }
}

/// A buffered connection that has completed the hello exchange.
pub(crate) type Stream = BufReader<Metered>;

/// Prepares a connection for the hello exchange.
pub(crate) fn buffered(connection: Box<dyn Connection>) -> Stream {
    BufReader::with_capacity(BUFFER_BYTES, Metered::new(connection))
}

/// Connects and performs the hello exchange. A rejection is returned as `PermissionDenied`.
pub(crate) async fn open(net: &dyn Net, hello: &Hello, addr: &str, timeout: Duration) -> io::Result<Stream> {
    let opened = tokio::time::timeout(timeout, async {
        let mut stream = buffered(net.connect(addr).await?);
        frame::write(&mut stream, &Outgoing::new(hello, vec![])?).await?;
        stream.flush().await?;
        match frame::read(&mut stream).await? {
            None => Err(io::ErrorKind::UnexpectedEof.into()),
            Some(reply) => match reply.head::<HelloReply>()? {
                HelloReply::Welcome => Ok(stream),
                HelloReply::Rejected(reason) => {
                    Err(PeerError::decode(reason, io::ErrorKind::PermissionDenied))
                }
            },
        }
    });
    opened.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

impl Conn {
    fn spawn(stream: Stream) -> (Arc<Self>, AbortOnDropHandle<()>) {
        let (to_writer, frames) = mpsc::channel(WRITE_QUEUE);
        let conn =
            Arc::new(Self { to_writer, waiting: Mutex::new(Waiting::new()), broken: AtomicBool::new(false) });
        let ours = conn.clone();
        let task = tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            tokio::select! {
                result = ours.read_replies(reader) => log_end(result),
                result = write_frames(writer, frames, |call| ours.unless_abandoned(call)) => log_end(result),
            }
            ours.broken.store(true, Ordering::SeqCst);
            ours.waiting.lock().calls.clear();
        });
        (conn, AbortOnDropHandle::new(task))
    }

    fn is_silent(&self) -> bool {
        let waiting = self.waiting.lock();
        !waiting.calls.is_empty() && waiting.since.elapsed() > SILENT
    }

    /// Skips a queued call whose caller has given up: on a slow link its retry would wait behind it.
    fn unless_abandoned(&self, (id, frame): (u64, Outgoing)) -> Option<Outgoing> {
        let calls = &mut self.waiting.lock().calls;
        if calls.get(&id).is_some_and(|call| call.response.is_closed()) {
            calls.remove(&id);
            return None;
        }
        Some(frame)
    }

    async fn read_replies(&self, mut reader: ReadHalf<Stream>) -> io::Result<()> {
        while let Some(frame) = frame::read(&mut reader).await? {
            let Call { id, body } = frame.head::<Call<Reply>>()?;
            let waiting = self.waiting.lock().on_frame(id);
            if let Some(response) = waiting {
                // The caller may have stopped waiting.
                let _ = response.send(body);
            }
        }
        Ok(())
    }
}

/// Writes the frames that `frame_of` returns for the queued items, flushing when the queue is empty.
pub(crate) async fn write_frames<T>(
    writer: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<T>,
    frame_of: impl Fn(T) -> Option<Outgoing>,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    while let Some(first) = queue.recv().await {
        // Yield, so that frames that are about to be queued share this flush.
        tokio::task::yield_now().await;
        let mut next = Some(first);
        while let Some(item) = next {
            if let Some(frame) = frame_of(item) {
                frame::write(&mut writer, &frame).await?;
            }
            next = queue.try_recv().ok();
        }
        writer.flush().await?;
    }
    Ok(())
}

fn log_end(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "peer connection closed with an error");
    }
}

/// Sends one request and reads its response, on a connection that carries a single exchange.
pub(crate) async fn ask<T: serde::Serialize>(stream: &mut Stream, request: &T) -> io::Result<Frame> {
    frame::write(stream, &Outgoing::new(request, vec![])?).await?;
    stream.flush().await?;
    frame::read(stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

#[cfg(test)]
mod tests;
