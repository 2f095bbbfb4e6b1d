//! A network that can partition one replica from all others. While it is cut, open connections break and new ones fail.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use consensus::{BoxFuture, Connection, Listener, Net, TcpNet};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// An accepted connection does not know the address at which its peer listens.
const UNKNOWN_ADDR: &str = "";

/// One replica's network. Clones share their state.
#[derive(Clone)]
pub(crate) struct CuttableNet {
    cut: watch::Sender<bool>,
    reads_stalled: watch::Sender<bool>,
    /// An address that refuses this replica's connections, and the number of refused attempts.
    refused: watch::Sender<(String, usize)>,
    /// The address from which the last beacon came. A beacon is a leader's one-byte liveness signal to its followers.
    last_beacon_from: watch::Sender<String>,
}

impl CuttableNet {
    /// Returns a network that is not cut.
    pub(crate) fn new() -> Self {
        Self {
            cut: watch::Sender::new(false),
            reads_stalled: watch::Sender::new(false),
            refused: watch::Sender::default(),
            last_beacon_from: watch::Sender::default(),
        }
    }

    /// From now on connections to this address are refused, as by a firewall.
    pub(crate) fn refuse(&self, addr: &str) {
        self.refused.send_replace((addr.to_owned(), 0));
    }

    /// Waits until a connection has been refused.
    pub(crate) async fn wait_for_refused_connection(&self) {
        let mut refused = self.refused.subscribe();
        refused.wait_for(|(_, attempts)| *attempts > 0).await.expect("`self` holds the sender");
    }

    /// Waits for the next beacon from this address.
    pub(crate) async fn wait_for_beacon_from(&self, addr: &str) {
        self.last_beacon_from.send_replace(String::new());
        self.last_beacon_from
            .subscribe()
            .wait_for(|from| from == addr)
            .await
            .expect("`self` holds the sender");
    }

    /// Returns whether `addr` refuses connections, and counts the attempt if so.
    fn refuses(&self, addr: &str) -> bool {
        // `send_if_modified` returns what its closure returns.
        self.refused.send_if_modified(|(refusing_addr, attempts)| {
            let is_refused = refusing_addr == addr;
            if is_refused {
                *attempts += 1;
            }
            is_refused
        })
    }

    /// Until the next partition, the replica can send but receives nothing.
    pub(crate) fn stall_reads(&self) {
        self.reads_stalled.send_replace(true);
    }

    /// Cuts the replica off from all others.
    pub(crate) fn partition(&self) {
        self.cut.send_replace(true);
    }

    /// Ends the partition.
    pub(crate) fn reconnect(&self) {
        self.reads_stalled.send_replace(false);
        self.cut.send_replace(false);
    }

    /// Wraps a connection so that it breaks at the next cut. Fails if the network is cut already.
    fn wrap(&self, inner: Box<dyn Connection>, addr: &str) -> io::Result<Box<dyn Connection>> {
        if *self.cut.borrow() {
            return Err(io::ErrorKind::NetworkUnreachable.into());
        }
        let mut cut = self.cut.subscribe();
        let next_cut = Box::pin(async move {
            let _ = cut.wait_for(|cut| *cut).await;
        });
        Ok(Box::new(CuttableConnection {
            inner,
            next_cut,
            is_broken: false,
            reads_stalled: self.reads_stalled.subscribe(),
            addr: addr.to_owned(),
            last_beacon_from: self.last_beacon_from.clone(),
        }))
    }
}

impl Net for CuttableNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = TcpNet.bind(addr).await?;
            Ok(Box::new(CuttableListener { port, net: self.clone() }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            if self.refuses(addr) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            self.wrap(TcpNet.connect(addr).await?, addr)
        })
    }
}

struct CuttableListener {
    port: Box<dyn Listener>,
    net: CuttableNet,
}

impl Listener for CuttableListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            loop {
                // A connection that arrives during a cut is closed at once.
                if let Ok(connection) = self.net.wrap(self.port.accept().await?, UNKNOWN_ADDR) {
                    return Ok(connection);
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}

struct CuttableConnection {
    inner: Box<dyn Connection>,
    next_cut: Pin<Box<dyn Future<Output = ()> + Send>>,
    is_broken: bool,
    reads_stalled: watch::Receiver<bool>,
    /// The remote address, or `UNKNOWN_ADDR`.
    addr: String,
    last_beacon_from: watch::Sender<String>,
}

impl CuttableConnection {
    fn fail_if_cut(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.is_broken = self.is_broken || self.next_cut.as_mut().poll(cx).is_ready();
        if self.is_broken { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }
}

impl AsyncRead for CuttableConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.fail_if_cut(cx)?;
        if *self.reads_stalled.borrow() {
            // The next cut wakes the reader.
            return Poll::Pending;
        }
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        // A beacon is a single zero byte. Every other message is a frame of several bytes.
        if buf.filled() == [0] {
            self.last_beacon_from.send_replace(self.addr.clone());
        }
        read
    }
}

impl AsyncWrite for CuttableConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.fail_if_cut(cx)?;
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.fail_if_cut(cx)?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
