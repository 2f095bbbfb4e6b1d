//! Accepts TCP connections, and tells which of them come from another account of the host.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use tokio::net::{TcpListener, TcpStream};

use crate::socket_owner;
use crate::tcp::{configure_tcp, shorten_send_queue};

const ROOT: u32 = 0;

/// Returns the uid of this process.
pub fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// A listening TCP socket.
#[derive(Debug)]
pub struct TcpPort {
    listener: TcpListener,
    checks_accounts: bool,
    has_short_send_queues: bool,
}

impl From<TcpListener> for TcpPort {
    fn from(listener: TcpListener) -> Self {
        Self { listener, checks_accounts: false, has_short_send_queues: false }
    }
}

impl TcpPort {
    /// Makes the port report each [`Stranger`]. If the kernel cannot name the owner of a socket, as under gVisor, WSL 1 and
    /// QEMU's user mode, it reports none, and the process logs that once.
    pub fn checking_accounts(listener: TcpListener) -> Self {
        static WARNING: Once = Once::new();
        let cause = match listener.local_addr().and_then(socket_owner::of_listener) {
            Ok(uid) if uid == own_uid() => return Self { checks_accounts: true, ..listener.into() },
            Ok(uid) => format!("it reports uid {uid} for this process's own socket"),
            Err(error) => error.to_string(),
        };
        WARNING.call_once(|| {
            tracing::warn!(
                cause,
                "the kernel does not report the owners of sockets, so every account of this host can use the cluster; \
                 allow AF_NETLINK and the module tcp_diag, or secure the cluster with `metactl cluster init`"
            );
        });
        listener.into()
    }

    /// Makes the kernel queue few unsent bytes for each connection, so that the server notices when a slow client reads.
    #[must_use]
    pub fn with_short_send_queues(self) -> Self {
        Self { has_short_send_queues: true, ..self }
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Waits for a connection, and sets its socket options.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr, Option<Stranger>)> {
        let (stream, address) = self.listener.accept().await?;
        configure_tcp(&stream)?;
        if self.has_short_send_queues {
            shorten_send_queue(&stream);
        }
        let stranger = if self.checks_accounts { Stranger::of(&stream) } else { None };
        Ok((stream, address, stranger))
    }
}

/// The client of a connection, if it runs neither as root nor as this process's account. Clones share their state.
#[derive(Debug, Clone)]
pub struct Stranger {
    uid: Option<u32>,
    is_admitted: Arc<AtomicBool>,
}

impl Stranger {
    fn of(stream: &TcpStream) -> Option<Self> {
        match socket_owner::of_client(stream) {
            Some(uid) if uid == ROOT || uid == own_uid() => None,
            uid => Some(Self { uid, is_admitted: Arc::default() }),
        }
    }

    /// Returns the client's account. It is unknown if the client closed its socket before the connection was accepted.
    pub fn uid(&self) -> Option<u32> {
        self.uid
    }

    /// Records that the account belongs to the cluster, for the rest of the connection.
    pub fn admit(&self) {
        self.is_admitted.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::admit`] was called.
    pub fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Returns why the client is rejected, and the remedy.
    pub fn rejection(&self) -> String {
        let client =
            self.uid.map_or("a client whose account is unknown".to_owned(), |uid| format!("uid {uid}"));
        format!(
            "this cluster is not secured, so it serves only its own account (uid {}), root and its jobs, and not {client}: \
             use its account, secure it with `metactl cluster init`, or set security.insecure = true to serve every account",
            own_uid()
        )
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Shutdown};
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    async fn port(ip: &str) -> io::Result<TcpPort> {
        let port = TcpPort::checking_accounts(TcpListener::bind((ip, 0)).await?);
        assert!(port.checks_accounts, "the kernel does not report the owner of a socket on {ip}");
        Ok(port)
    }

    #[tokio::test]
    async fn the_own_account_is_recognized_in_each_address_family() {
        let mapped = "::ffff:127.0.0.1";
        for (bound, called) in
            [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", mapped), (mapped, "127.0.0.1")]
        {
            if bound != called || bound == "::1" {
                // A host may have no IPv6.
                let Ok(_) = TcpListener::bind("[::1]:0").await else { continue };
            }
            let port = port(bound).await.unwrap();
            let address = (called.parse::<IpAddr>().unwrap(), port.local_addr().unwrap().port());
            let mut client = TcpStream::connect(address).await.unwrap();
            // A client may end its request in this way, and still read the response.
            client.shutdown().await.unwrap();
            let (stream, _, stranger) = port.accept().await.unwrap();
            assert_eq!(socket_owner::of_client(&stream), Some(own_uid()), "{called} to {bound}");
            assert!(stranger.is_none());
        }
    }

    #[tokio::test]
    async fn a_client_that_has_closed_its_socket_has_no_account() {
        let port = port("127.0.0.1").await.unwrap();
        for linger in [None, Some(Duration::ZERO)] {
            let mut client = TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
            client.write_all(b"request").await.unwrap();
            // With a linger of zero, the close is a reset.
            SockRef::from(&client).set_linger(linger).unwrap();
            drop(client);
            let (.., stranger) = port.accept().await.unwrap();
            assert_eq!(stranger.map(|stranger| stranger.uid()), Some(None), "{linger:?}");
        }
    }

    #[tokio::test]
    async fn a_port_checks_no_account_if_the_kernel_does_not_report_its_own_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // The kernel now responds as one without tcp_diag does.
        SockRef::from(&listener).shutdown(Shutdown::Read).unwrap();
        assert!(!TcpPort::checking_accounts(listener).checks_accounts);
    }
}
