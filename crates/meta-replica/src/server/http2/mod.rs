//! Inspects a connection's HTTP/2 frames below hyper, which neither reports pings nor lets a server accept an invalid
//! authority. A TCP connection without a ping limit is not inspected.
//!
//! | module | responsibility |
//! |---|---|
//! | `ping_limit` | `grpc.keepalive-min-time` |
//! | `authority` | the percent-encoded path that some clients send over a Unix socket |
//! | `frames` | frame boundaries |

mod authority;
mod frames;
mod ping_limit;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::authority::AuthorityRepair;
use self::frames::{CONTINUATION, Frames, HEADERS, Part};
use self::ping_limit::PingLimit;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A client's connection, after any TLS handshake.
pub(super) struct Inspected<C> {
    stream: C,
    /// `None` if there is nothing to do, or the connection is HTTP/1.
    inspector: Option<Box<Inspector>>,
}

#[derive(Default)]
struct Inspector {
    preface_bytes: usize,
    received: Frames,
    sent: Frames,
    pings: Option<PingLimit>,
    authority: Option<AuthorityRepair>,
}

impl Inspector {
    /// Returns false if the connection is not HTTP/2.
    fn receive(&mut self, bytes: &mut [u8]) -> bool {
        let expected = &PREFACE[self.preface_bytes..];
        let mut at = expected.len().min(bytes.len());
        if !expected.starts_with(&bytes[..at]) {
            return false;
        }
        self.preface_bytes += at;
        while at < bytes.len() {
            let (part, length) = self.received.advance(&bytes[at..]);
            match (part, &mut self.pings, &mut self.authority) {
                (Part::Header(header), Some(pings), _) => pings.received(header),
                (Part::Payload(HEADERS | CONTINUATION), _, Some(authority)) => {
                    authority.apply(&mut bytes[at..at + length]);
                }
                _ => {}
            }
            at += length;
        }
        true
    }

    fn send(&mut self, mut bytes: &[u8]) {
        let Some(pings) = &mut self.pings else { return };
        while !bytes.is_empty() {
            let (part, length) = self.sent.advance(bytes);
            if let Part::Header(header) = part {
                pings.sent(header);
            }
            bytes = &bytes[length..];
        }
    }
}

impl<C> Inspected<C> {
    /// A `ping_min_time` of zero sets no limit.
    pub(super) fn new(stream: C, ping_min_time: Duration, is_unix_socket: bool) -> Self {
        let pings = (!ping_min_time.is_zero()).then(|| PingLimit::new(ping_min_time));
        let authority = is_unix_socket.then_some(AuthorityRepair::START);
        let is_needed = pings.is_some() || authority.is_some();
        Self {
            stream,
            inspector: is_needed.then(|| Box::new(Inspector { pings, authority, ..Inspector::default() })),
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncRead for Inspected<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, inspector: slot } = &mut *self;
        let (mut stream, start) = (Pin::new(stream), into.filled().len());
        let Some(inspector) = slot else { return stream.poll_read(cx, into) };
        ready!(stream.as_mut().poll_read(cx, into))?;
        if !inspector.receive(&mut into.filled_mut()[start..]) {
            *slot = None;
        } else if let Some(go_away) = inspector.pings.as_ref().and_then(PingLimit::go_away) {
            // A client that does not read gets no reason, because the connection must not wait for it.
            if inspector.sent.is_between_frames() {
                let _ = stream.as_mut().poll_write(cx, &go_away);
                let _ = stream.poll_flush(cx);
            }
            tracing::warn!(
                "closed the connection of a client that pings more often than the keepalive min-time"
            );
            *slot = None;
            into.set_filled(start);
            return Poll::Ready(Err(io::Error::other("too many pings")));
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Inspected<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        if let Some(inspector) = &mut self.inspector {
            inspector.send(&bytes[..written]);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::frames::{DATA, PING};
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, 1], payload].concat()
    }

    fn inspector() -> Box<Inspector> {
        Inspected::new((), Duration::MAX, true).inspector.unwrap()
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_are_split() {
        let block = |value: &str| {
            let length =
                if value.len() < 127 { vec![value.len() as u8] } else { vec![127, value.len() as u8 - 127] };
            [&b"@\x05:path\x04/%41\n\n:authority"[..], &length, value.as_bytes(), b"%"].concat()
        };
        for (value, size) in [("a%2Fb%".to_owned(), 1), ("a%2Fb".to_owned(), 7), ("%2F".repeat(50), 1000)] {
            let connection = |first: &str| {
                [PREFACE, &frame(HEADERS, &block(first)), &frame(DATA, &block(&value))].concat()
            };
            let (mut bytes, mut inspector) = (connection(&value), inspector());
            assert!(bytes.chunks_mut(size).all(|chunk| inspector.receive(chunk)));
            assert_eq!(bytes, connection(&value.replace('%', "-")));
        }
        assert!(!inspector().receive(&mut b"POST / HTTP/1.1\r\n".to_owned()));
    }

    #[test]
    fn pings_in_a_payload_do_not_count_and_a_response_clears_the_count() {
        let (pings, mut inspector) = (frame(PING, &[0; 8]).repeat(3), inspector());
        let is_exceeded = |inspector: &mut Inspector, mut bytes: Vec<u8>| {
            assert!(bytes.chunks_mut(5).all(|chunk| inspector.receive(chunk)));
            inspector.pings.as_ref().unwrap().go_away().is_some()
        };
        assert!(!is_exceeded(&mut inspector, [PREFACE, &pings, &frame(DATA, &pings)].concat()));
        frame(DATA, b"response").chunks(5).for_each(|chunk| inspector.send(chunk));
        assert!(!is_exceeded(&mut inspector, pings.clone()));
        assert!(is_exceeded(&mut inspector, pings));
    }
}
