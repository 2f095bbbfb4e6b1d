//! Adds TLS to outgoing peer connections. Every part of the peer protocol connects through this [`Net`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use consensus::{BoxFuture, Connection, HTTPS, Listener, Net, without_scheme};
use parking_lot::Mutex;
use server_runtime::browser::host_of;
use tls_kit::{Connector, explain};
use tokio::io::BufReader;

/// rustls reads 4 KiB at a time, which would take several system calls for one batch.
const READ_BUFFER_BYTES: usize = 32 * 1024;

/// Adds a read buffer to a stream that will carry TLS.
pub(super) fn buffered(stream: Box<dyn Connection>) -> impl Connection {
    BufReader::with_capacity(READ_BUFFER_BYTES, stream)
}

pub(super) struct PeerNet {
    net: Arc<dyn Net>,
    connector: Connector,
    /// Whether an address without a scheme is reached over TLS.
    tls_by_default: bool,
    /// The last failure for each address. It is logged once, although callers retry.
    failures: Mutex<BTreeMap<String, String>>,
}

impl PeerNet {
    pub(super) fn new(net: Arc<dyn Net>, connector: Connector, tls_by_default: bool) -> Self {
        Self { net, connector, tls_by_default, failures: Mutex::default() }
    }

    async fn connect_tls(&self, addr: &str) -> io::Result<Box<dyn Connection>> {
        let stream = buffered(self.net.connect(addr).await?);
        match self.connector.connect(&host_of(addr), &[], stream).await {
            Ok(stream) => {
                self.failures.lock().remove(addr);
                Ok(Box::new(stream))
            }
            Err(error) => {
                let closed =
                    || "TLS handshake failed: the peer closed the connection; it may have no TLS".to_owned();
                let cause = match error.kind() {
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => closed(),
                    _ => explain(&error).unwrap_or_else(|| error.to_string()),
                };
                if self.failures.lock().insert(addr.to_owned(), cause.clone()).as_ref() != Some(&cause) {
                    tracing::warn!(peer = addr, cause, "failed to connect to a peer");
                }
                Err(io::Error::other(cause))
            }
        }
    }
}

impl Net for PeerNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.net.bind(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        if self.tls_by_default || addr.starts_with(HTTPS) {
            return Box::pin(self.connect_tls(without_scheme(addr)));
        }
        self.net.connect(addr)
    }
}
