//! A network that limits the bandwidth towards one replica, and breaks its checkpoint connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use consensus::{BoxFuture, Connection, Listener, Net, TcpNet};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

/// In the hello message that opens a connection, the protocol number follows these bytes.
const MAGIC: [u8; 4] = 0x4d53_5052u32.to_le_bytes();
/// The protocol number of checkpoint transfers.
const TRANSFER_PROTOCOL: u8 = 3;

/// The network's traffic shaping, and counters of its traffic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Shape {
    /// The inbound bandwidth of each connection, in bytes per second.
    pub rate: Option<usize>,
    /// Transfers break each time they have delivered this many bytes.
    pub cut_after: Option<usize>,
    /// After the first cut, transfers cannot connect.
    pub stays_cut: bool,
    /// The number of connections broken so far.
    pub cuts: usize,
    /// Bytes that transfers delivered.
    pub transferred: usize,
}

/// One replica's network. Clones share the [`Shape`].
#[derive(Clone)]
pub(crate) struct SlowNet(watch::Sender<Shape>);

/// The side that opened a connection.
enum OpenedBy {
    ThisReplica,
    Peer,
}

impl SlowNet {
    pub(crate) fn new(shape: Shape) -> Self {
        Self(watch::Sender::new(shape))
    }

    pub(crate) fn shape(&self) -> Shape {
        *self.0.borrow()
    }

    /// Changes the shape, also for open connections.
    pub(crate) fn reshape(&self, change: impl FnOnce(&mut Shape)) {
        self.0.send_modify(change);
    }

    /// Waits until a transfer has been cut.
    pub(crate) async fn wait_for_cut(&self) {
        self.0.subscribe().wait_for(|shape| shape.cuts > 0).await.unwrap();
    }

    /// Wraps `remote` in a relay that applies the shape.
    fn relayed(&self, remote: Box<dyn Connection>, opened_by: OpenedBy) -> Box<dyn Connection> {
        let (ours, local) = tokio::io::duplex(64 * 1024);
        tokio::spawn(self.clone().relay(remote, local, opened_by));
        Box::new(ours)
    }

    async fn relay(
        self,
        mut remote: Box<dyn Connection>,
        mut local: DuplexStream,
        opened_by: OpenedBy,
    ) -> io::Result<()> {
        let is_transfer = match opened_by {
            OpenedBy::Peer => self.relay_hello(&mut remote, &mut local).await?,
            OpenedBy::ThisReplica => self.relay_hello(&mut local, &mut remote).await?,
        };
        let (mut from_remote, mut to_remote) = tokio::io::split(remote);
        let (mut from_local, mut to_local) = tokio::io::split(local);
        let inbound = async {
            loop {
                let Shape { rate, cut_after, cuts, transferred, .. } = self.shape();
                // `transferred` counts all connections, so cut number n is due after n times `cut_after` bytes.
                if is_transfer && cut_after.is_some_and(|limit| transferred >= limit * (cuts + 1)) {
                    self.0.send_modify(|shape| shape.cuts += 1);
                    return Ok(());
                }
                // With a rate limit, one chunk is the traffic of 50 ms.
                let mut chunk = vec![0; rate.map_or(8192, |rate| rate / 20)];
                let read = from_remote.read(&mut chunk).await?;
                if read == 0 {
                    return Ok(());
                }
                to_local.write_all(&chunk[..read]).await?;
                if is_transfer {
                    self.0.send_modify(|shape| shape.transferred += read);
                }
                if let Some(rate) = rate {
                    tokio::time::sleep(Duration::from_secs_f64(read as f64 / rate as f64)).await;
                }
            }
        };
        tokio::select! {
            ended = inbound => ended,
            ended = tokio::io::copy(&mut from_local, &mut to_remote) => ended.map(drop),
        }
    }

    /// Forwards the hello message, and returns whether it opens a transfer.
    async fn relay_hello(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<bool> {
        let (length, checksum) = (from.read_u32_le().await?, from.read_u32_le().await?);
        let mut body = vec![0; length as usize];
        from.read_exact(&mut body).await?;
        let protocol_offset =
            body.windows(4).position(|bytes| bytes == MAGIC).expect("the first message is a hello")
                + MAGIC.len();
        let shape = self.shape();
        let is_transfer = body[protocol_offset] == TRANSFER_PROTOCOL;
        if is_transfer && shape.stays_cut && shape.cuts > 0 {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        to.write_all(&[&length.to_le_bytes()[..], &checksum.to_le_bytes(), &body].concat()).await?;
        Ok(is_transfer)
    }
}

impl Net for SlowNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = TcpNet.bind(addr).await?;
            Ok(Box::new(SlowListener { port, net: self.clone() }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.relayed(TcpNet.connect(addr).await?, OpenedBy::ThisReplica)) })
    }
}

struct SlowListener {
    port: Box<dyn Listener>,
    net: SlowNet,
}

impl Listener for SlowListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.net.relayed(self.port.accept().await?, OpenedBy::Peer)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}
