//! Inspects a connection's HTTP/2 frames below hyper, which neither reports pings and resets, nor lets a server accept an
//! invalid authority, nor limits how many calls it reads at once.
//!
//! | module | responsibility |
//! |---|---|
//! | `ping_limit` | `grpc.keepalive-min-time` |
//! | `authority` | an `:authority` that is not one host and port |
//! | `resets` | the log of malformed requests |
//! | `pacing` | turns for the connections that flood the replica |
//! | `frames` | frame boundaries |

mod authority;
mod frames;
mod pacing;
mod ping_limit;
mod resets;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use self::frames::{Frames, HEADERS, Part, RST_STREAM};
use self::pacing::{Allowance, Pacer};
use self::ping_limit::PingLimit;
use self::resets::ResetLog;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The last byte of the payload of an RST_STREAM frame with this error code.
const PROTOCOL_ERROR: u8 = 1;
/// The most that [`Inspected::until_request`] buffers. A client's preface and settings take about 100 bytes.
const MAX_BYTES_BEFORE_REQUEST: usize = 4096;
/// How long a connection that the server has ended waits for the client to close it too.
const LINGER: Duration = Duration::from_millis(500);

/// What the connections of one port share.
#[derive(Clone)]
pub(super) struct Inspection {
    pacer: Pacer,
    resets: ResetLog,
    ping_min_time: Duration,
}

impl Inspection {
    /// A `ping_min_time` of zero sets no limit.
    pub(super) fn start(ping_min_time: Duration) -> Self {
        Self { pacer: Pacer::start(), resets: ResetLog::default(), ping_min_time }
    }

    pub(super) fn of<C>(self, stream: C, client: Option<SocketAddr>) -> Inspected<C> {
        let inspector = Inspector {
            allowance: Allowance::new(self.pacer),
            preface_bytes: 0,
            has_request: false,
            received: Frames::default(),
            sent: Frames::default(),
            pings: (!self.ping_min_time.is_zero()).then(|| PingLimit::new(self.ping_min_time)),
            resets: self.resets,
            client,
        };
        let (inspected, incomplete) = (BytesMut::new(), BytesMut::new());
        Inspected {
            stream,
            inspector: Some(Box::new(inspector)),
            inspected,
            incomplete,
            linger: None,
            http1_sent: Arc::default(),
        }
    }
}

/// A client's connection, after any TLS handshake.
pub(super) struct Inspected<C> {
    stream: C,
    /// `None` if the connection is HTTP/1.
    inspector: Option<Box<Inspector>>,
    /// Received bytes that hyper has yet to read.
    inspected: BytesMut,
    /// The start of the payload of a HEADERS frame, which is inspected as a whole.
    incomplete: BytesMut,
    /// Present once the writing side is shut down.
    linger: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The bytes sent, if the connection is HTTP/1. They all belong to one response at a time.
    pub(super) http1_sent: Arc<AtomicU64>,
}

struct Inspector {
    allowance: Allowance,
    preface_bytes: usize,
    has_request: bool,
    received: Frames,
    sent: Frames,
    pings: Option<PingLimit>,
    resets: ResetLog,
    client: Option<SocketAddr>,
}

impl Inspector {
    /// Returns how many bytes it has inspected, or `None` if the connection is not HTTP/2. The caller passes the others
    /// again, with those that follow them.
    fn receive(&mut self, bytes: &mut [u8]) -> Option<usize> {
        let expected = &PREFACE[self.preface_bytes..];
        let mut at = expected.len().min(bytes.len());
        if !expected.starts_with(&bytes[..at]) {
            return None;
        }
        self.preface_bytes += at;
        while at < bytes.len() {
            if let Some((flags, length)) = self.received.pending_header_block() {
                let Some(payload) = bytes.get_mut(at..at + length) else { break };
                authority::repair(flags, payload);
            }
            let (part, length) = self.received.advance(&bytes[at..]);
            if let Part::Header(header @ [_, _, _, kind, ..]) = part {
                if kind == HEADERS {
                    self.has_request = true;
                    self.allowance.record_call();
                }
                if let Some(pings) = &mut self.pings {
                    pings.received(header);
                }
            }
            at += length;
        }
        Some(at)
    }

    fn send(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (part, length) = self.sent.advance(bytes);
            match (part, &mut self.pings) {
                (Part::Header(header), Some(pings)) => pings.sent(header),
                (Part::Payload(RST_STREAM), _)
                    if self.sent.is_between_frames() && bytes[length - 1] == PROTOCOL_ERROR =>
                {
                    self.resets.record(self.client);
                }
                _ => {}
            }
            bytes = &bytes[length..];
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> Inspected<C> {
    /// Waits until the client sends a request or closes the connection, without responding to its preface. It can be
    /// cancelled, and what it has read is read again afterwards.
    pub(super) async fn until_request(&mut self) {
        while self.inspector.as_ref().is_some_and(|inspector| !inspector.has_request)
            && self.inspected.len() < MAX_BYTES_BEFORE_REQUEST
        {
            let mut chunk = [0; 256];
            let Ok(length @ 1..) = self.stream.read(&mut chunk).await else { return };
            self.inspect_buffered(&chunk[..length]);
        }
    }

    fn inspect_buffered(&mut self, received: &[u8]) {
        self.incomplete.extend_from_slice(received);
        let length = self.inspector.as_mut().and_then(|inspector| inspector.receive(&mut self.incomplete));
        if length.is_none() {
            self.inspector = None;
        }
        self.inspected.unsplit(self.incomplete.split_to(length.unwrap_or(self.incomplete.len())));
    }

    /// Inspects `received` in place if it can, and returns how many of its bytes hyper may read at once.
    fn inspect(&mut self, received: &mut [u8]) -> usize {
        if !self.incomplete.is_empty() {
            self.inspect_buffered(received);
            return 0;
        }
        let Some(length) = self.inspector.as_mut().and_then(|inspector| inspector.receive(received)) else {
            self.inspector = None;
            return received.len();
        };
        self.incomplete.extend_from_slice(&received[length..]);
        length
    }

    /// Fails if the client has exceeded the limit on pings.
    fn check_pings(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(inspector) = &self.inspector else { return Ok(()) };
        let Some(go_away) = inspector.pings.as_ref().and_then(PingLimit::go_away) else { return Ok(()) };
        // A client that does not read gets no reason, because the connection must not wait for it.
        if inspector.sent.is_between_frames() {
            let _ = Pin::new(&mut self.stream).poll_write(cx, &go_away);
            let _ = Pin::new(&mut self.stream).poll_flush(cx);
        }
        tracing::warn!("closed the connection of a client that pings more often than the keepalive min-time");
        self.inspector = None;
        Err(io::Error::other("too many pings"))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncRead for Inspected<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), into.filled().len());
        while this.inspected.is_empty() {
            let Some(inspector) = &mut this.inspector else {
                return Pin::new(&mut this.stream).poll_read(cx, into);
            };
            ready!(inspector.allowance.poll_ready(cx));
            if Pin::new(&mut this.stream).poll_read(cx, into)?.is_pending() {
                inspector.allowance.record_empty_socket();
                return Poll::Pending;
            }
            let is_closed = into.filled().len() == start;
            let length = this.inspect(&mut into.filled_mut()[start..]);
            into.set_filled(start);
            this.check_pings(cx)?;
            if length > 0 || is_closed {
                into.set_filled(start + length);
                return Poll::Ready(Ok(()));
            }
        }
        let length = this.inspected.len().min(into.remaining());
        into.put_slice(&this.inspected[..length]);
        this.inspected.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Inspected<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        if let Some(inspector) = &mut self.inspector {
            inspector.send(&bytes[..written]);
        } else {
            self.http1_sent.fetch_add(written as u64, Relaxed);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// An HTTP/2 client keeps sending pings and window updates. A closed socket would respond to those with a reset, which
    /// discards the responses that the client has yet to read.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, inspector, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        let deadline = linger.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
        while inspector.is_some() && deadline.as_mut().poll(cx).is_pending() {
            let mut bytes = [0; 1024];
            let mut discarded = ReadBuf::new(&mut bytes);
            if ready!(Pin::new(&mut *stream).poll_read(cx, &mut discarded)).is_err()
                || discarded.filled().is_empty()
            {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::frames::{DATA, PING};
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, 1], payload].concat()
    }

    fn inspector() -> Box<Inspector> {
        Inspection::start(Duration::MAX).of((), None).inspector.unwrap()
    }

    /// Returns what hyper reads of `sent`, which arrives `size` bytes at a time.
    async fn read_in_chunks(sent: Vec<u8>, size: usize, is_starting: bool) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(size);
        tokio::spawn(async move { client.write_all(&sent).await });
        let (mut connection, mut read) = (Inspection::start(Duration::ZERO).of(server, None), Vec::new());
        if is_starting {
            connection.until_request().await;
        }
        connection.read_to_end(&mut read).await.unwrap();
        read
    }

    #[tokio::test]
    async fn only_the_authority_changes_however_the_bytes_are_split() {
        let block = |authority: &str| [b"\x44\x04/a,b\x41\x07", authority.as_bytes(), b"\x83"].concat();
        let connection = |authority| {
            let call = [frame(HEADERS, &block(authority)), frame(DATA, &block("a:1,b:2"))].concat();
            [PREFACE, &call.repeat(3)].concat()
        };
        let http1 = b"POST / HTTP/1.1\r\n\r\n".to_vec();
        for (size, is_starting) in [1, 7, 40, 1000].into_iter().flat_map(|size| [(size, false), (size, true)])
        {
            assert_eq!(read_in_chunks(connection("a:1,b:2"), size, is_starting).await, connection("xxxxxxx"));
            assert_eq!(read_in_chunks(http1.clone(), size, is_starting).await, http1);
        }
    }

    #[tokio::test]
    async fn a_client_that_waits_for_the_settings_is_held_and_loses_no_byte() {
        let (mut client, server) = tokio::io::duplex(1000);
        let (mut connection, sent) =
            (Inspection::start(Duration::ZERO).of(server, None), [PREFACE, &frame(4, &[])].concat());
        client.write_all(&sent).await.unwrap();
        assert!(connection.until_request().now_or_never().is_none());
        let mut read = vec![0; sent.len()];
        connection.read_exact(&mut read).await.unwrap();
        assert_eq!(read, sent);
    }

    #[tokio::test]
    async fn only_http1_counts_its_bytes_as_those_of_one_response() {
        for (request, counted) in [(&b"POST / HTTP/1.1\r\n\r\n"[..], 17), (PREFACE, 0)] {
            let (mut client, server) = tokio::io::duplex(1000);
            let mut connection = Inspection::start(Duration::ZERO).of(server, None);
            client.write_all(request).await.unwrap();
            connection.read_exact(&mut vec![0; request.len()]).await.unwrap();
            connection.write_all(&frame(PING, &[0; 8])).await.unwrap();
            assert_eq!(connection.http1_sent.load(Relaxed), counted);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_waits_briefly_for_the_client_to_close() {
        for (is_closed, wait) in [(false, LINGER), (true, Duration::ZERO)] {
            let (mut client, server) = tokio::io::duplex(1000);
            client.write_all(&frame(PING, &[0; 8])).await.unwrap();
            let (_open, began) = ((!is_closed).then_some(client), tokio::time::Instant::now());
            Inspection::start(Duration::ZERO).of(server, None).shutdown().await.unwrap();
            assert_eq!(began.elapsed(), wait);
        }
    }

    #[tokio::test]
    async fn only_a_reset_for_a_protocol_error_is_logged() {
        let mut inspector = inspector();
        let (cancel, protocol_error) = ([0, 0, 0, 8], [0, 0, 0, PROTOCOL_ERROR]);
        inspector.send(&[frame(RST_STREAM, &cancel), frame(DATA, &protocol_error)].concat());
        assert!(!inspector.resets.has_logged());
        frame(RST_STREAM, &protocol_error).chunks(2).for_each(|chunk| inspector.send(chunk));
        assert!(inspector.resets.has_logged());
    }

    #[tokio::test]
    async fn pings_in_a_payload_do_not_count_and_a_response_clears_the_count() {
        let (pings, mut inspector) = (frame(PING, &[0; 8]).repeat(3), inspector());
        let is_exceeded = |inspector: &mut Inspector, mut bytes: Vec<u8>| {
            assert!(bytes.chunks_mut(5).all(|chunk| inspector.receive(chunk) == Some(chunk.len())));
            inspector.pings.as_ref().unwrap().go_away().is_some()
        };
        assert!(!is_exceeded(&mut inspector, [PREFACE, &pings, &frame(DATA, &pings)].concat()));
        frame(DATA, b"response").chunks(5).for_each(|chunk| inspector.send(chunk));
        assert!(!is_exceeded(&mut inspector, pings.clone()));
        assert!(is_exceeded(&mut inspector, pings));
    }

    #[tokio::test]
    async fn flooding_connections_let_other_tasks_run_and_a_light_one_does_not_wait() {
        let (inspection, read_calls) = (Inspection::start(Duration::ZERO), Arc::new(AtomicUsize::new(0)));
        let call = frame(HEADERS, &[0; 91]);
        let connect = |calls| {
            let sent = io::Cursor::new([PREFACE, &call.repeat(calls)].concat());
            inspection.clone().of(sent, None)
        };
        for _ in 0..20 {
            let (mut connection, read_calls) = (connect(5000), read_calls.clone());
            tokio::spawn(async move {
                while connection.read_exact(&mut [0; 100]).await.is_ok() {
                    read_calls.fetch_add(1, Relaxed);
                }
            });
        }
        let mut before = 0;
        while before < 20 * 5000 {
            tokio::task::yield_now().await;
            let now = read_calls.load(Relaxed);
            assert!(now - before < 5000, "{} calls between two polls of another task", now - before);
            before = now;
            assert!(connect(10).read_to_end(&mut Vec::new()).now_or_never().is_some());
        }
    }
}
