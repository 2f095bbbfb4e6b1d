//! Implements the `SlowTransfer` fault: limits the rate at which one replica receives from its peers, and resets each
//! connection after a number of bytes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use consensus::{BoxFuture, Connection, Listener, Net};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::delay::DataConnections;
use super::net::SimNet;

const CHUNKS_PER_SECOND: usize = 20;

/// What each connection of a limited replica can receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit {
    pub bytes_per_second: usize,
    /// The connection is reset after this many bytes.
    pub cut_after: usize,
}

/// The peer network of one replica. Clones share the limit.
#[derive(Debug, Clone, Default)]
pub(crate) struct LimitedNet {
    limit: Arc<Mutex<Option<Limit>>>,
    /// Used by another fault, `late_response`, to delay the responses on this replica's outgoing connections.
    pub outgoing: DataConnections,
}

impl LimitedNet {
    /// Sets or lifts the limit, also for open connections.
    pub(crate) fn set_limit(&self, limit: Option<Limit>) {
        *self.limit.lock().expect("the lock is not poisoned") = limit;
    }

    fn limit(&self) -> Option<Limit> {
        *self.limit.lock().expect("the lock is not poisoned")
    }

    fn wrap(&self, inner: Box<dyn Connection>) -> Box<dyn Connection> {
        Box::new(LimitedConnection { inner, net: self.clone(), received_bytes: 0, transmission: None })
    }
}

impl Net for LimitedNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            Ok(Box::new(LimitedListener { inner: SimNet.bind(addr).await?, net: self.clone() })
                as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.outgoing.wrap(addr, self.wrap(SimNet.connect(addr).await?))) })
    }
}

struct LimitedListener {
    inner: Box<dyn Listener>,
    net: LimitedNet,
}

impl Listener for LimitedListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.net.wrap(self.inner.accept().await?)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

struct LimitedConnection {
    inner: Box<dyn Connection>,
    net: LimitedNet,
    /// Bytes received under a limit.
    received_bytes: usize,
    /// A timer for the last chunk's transmission time. The next read waits for it.
    transmission: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for LimitedConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(limit) = this.net.limit() else { return Pin::new(&mut this.inner).poll_read(cx, buf) };
        if let Some(transmission) = &mut this.transmission {
            ready!(transmission.as_mut().poll(cx));
            this.transmission = None;
        }
        if this.received_bytes >= limit.cut_after {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let size = buf.remaining().min(limit.bytes_per_second / CHUNKS_PER_SECOND);
        let mut chunk = ReadBuf::new(buf.initialize_unfilled_to(size));
        ready!(Pin::new(&mut this.inner).poll_read(cx, &mut chunk))?;
        let read = chunk.filled().len();
        buf.advance(read);
        this.received_bytes += read;
        // Skip delays below 1 ms: a timer takes a whole simulator tick, which is too long for a frame's short header.
        let millis = (read * 1000 / limit.bytes_per_second) as u64;
        this.transmission = (millis > 0).then(|| Box::pin(tokio::time::sleep(Duration::from_millis(millis))));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
