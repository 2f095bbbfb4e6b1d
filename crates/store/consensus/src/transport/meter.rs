//! Measures the traffic with each peer. Bytes are counted below a connection's buffers, so the cost is one atomic
//! addition per read or write of the socket, not per message.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::seams::net::Connection;
use crate::types::metrics::{Latencies, PeerReport};

/// The counters of one peer, shared by all connections to and from it.
#[derive(Debug)]
pub(crate) struct PeerMeter {
    sent: AtomicU64,
    received: AtomicU64,
    failures: AtomicU64,
    pub(crate) round_trips: Latencies,
}

impl Default for PeerMeter {
    fn default() -> Self {
        Self { sent: 0.into(), received: 0.into(), failures: 0.into(), round_trips: Latencies::of_network() }
    }
}

impl PeerMeter {
    pub(crate) fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn report(&self, id: u64) -> PeerReport {
        PeerReport {
            id,
            sent_bytes: self.sent.load(Ordering::Relaxed),
            received_bytes: self.received.load(Ordering::Relaxed),
            send_failures: self.failures.load(Ordering::Relaxed),
            round_trips: self.round_trips.report(),
        }
    }
}

/// A connection that counts its bytes once the hello has identified the peer.
pub(crate) struct Metered {
    connection: Box<dyn Connection>,
    meter: Option<Arc<PeerMeter>>,
}

impl Metered {
    pub(crate) fn new(connection: Box<dyn Connection>) -> Self {
        Self { connection, meter: None }
    }

    /// Counts all further bytes in `meter`.
    pub(crate) fn attach(&mut self, meter: Arc<PeerMeter>) {
        self.meter = Some(meter);
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(cx, buf))?;
        if let Some(meter) = &self.meter {
            meter.received.fetch_add((buf.filled().len() - before) as u64, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.connection).poll_write(cx, buf))?;
        if let Some(meter) = &self.meter {
            meter.sent.fetch_add(written as u64, Ordering::Relaxed);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}
