//! A network that can partition one replica from all others. While it is cut, open connections break and new ones fail.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use meta_raft::{BoxFuture, Connection, Listener, Net, TcpNet};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// One replica's network. Clones share their state.
#[derive(Clone)]
pub struct CutNet {
    cut: watch::Sender<bool>,
    /// An address that refuses this replica's connections, and the number of refused attempts.
    refused: watch::Sender<(String, usize)>,
    /// The sender of the last beacon, the one-byte liveness signal that a leader sends to its followers.
    beacon: watch::Sender<String>,
}

impl CutNet {
    /// Returns a network that is not cut.
    pub fn new() -> Self {
        Self {
            cut: watch::Sender::new(false),
            refused: watch::Sender::default(),
            beacon: watch::Sender::default(),
        }
    }

    /// From now on connections to this address are refused, as by a firewall.
    pub fn refuse(&self, addr: &str) {
        self.refused.send_replace((addr.to_owned(), 0));
    }

    /// Waits until a connection has been refused.
    pub async fn wait_for_refused_connection(&self) {
        let mut refused = self.refused.subscribe();
        refused.wait_for(|(_, times)| *times > 0).await.expect("`self` holds the sender");
    }

    /// Waits for the next beacon from this address.
    pub async fn wait_for_beacon_from(&self, addr: &str) {
        self.beacon.send_replace(String::new());
        self.beacon.subscribe().wait_for(|from| from == addr).await.expect("`self` holds the sender");
    }

    /// Returns whether `addr` refuses connections, and counts the attempt if so.
    fn refuses(&self, addr: &str) -> bool {
        self.refused.send_if_modified(|(refused, times)| {
            let refuses = refused == addr;
            *times += usize::from(refuses);
            refuses
        })
    }

    /// Partitions the replica (`true`) or reconnects it (`false`).
    pub fn set_cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }

    /// Wraps a connection so that it breaks at the next cut. Fails if the network is cut already.
    fn wrap(&self, inner: Box<dyn Connection>, addr: &str) -> io::Result<Box<dyn Connection>> {
        if *self.cut.borrow() {
            return Err(io::ErrorKind::NetworkUnreachable.into());
        }
        let mut cut = self.cut.subscribe();
        let broken = Box::pin(async move {
            let _ = cut.wait_for(|cut| *cut).await;
        });
        Ok(Box::new(CutConnection {
            inner,
            broken,
            is_broken: false,
            addr: addr.to_owned(),
            beacon: self.beacon.clone(),
        }))
    }
}

impl Net for CutNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = TcpNet.bind(addr).await?;
            Ok(Box::new(CutListener { port, net: self.clone() }) as Box<dyn Listener>)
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

struct CutListener {
    port: Box<dyn Listener>,
    net: CutNet,
}

impl Listener for CutListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            loop {
                // A connection that arrives during a cut is closed at once.
                if let Ok(connection) = self.net.wrap(self.port.accept().await?, "") {
                    return Ok(connection);
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}

struct CutConnection {
    inner: Box<dyn Connection>,
    broken: Pin<Box<dyn Future<Output = ()> + Send>>,
    is_broken: bool,
    /// The remote address. Empty for an accepted connection.
    addr: String,
    beacon: watch::Sender<String>,
}

impl CutConnection {
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.is_broken = self.is_broken || self.broken.as_mut().poll(cx).is_ready();
        if self.is_broken { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }
}

impl AsyncRead for CutConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        // A beacon is a single zero byte. Every other message is a frame of several bytes.
        if buf.filled() == [0] {
            self.beacon.send_replace(self.addr.clone());
        }
        read
    }
}

impl AsyncWrite for CutConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
