//! Provides [`EtcdKv`], the network client. It speaks etcd's gRPC protocol to any of the store's endpoints.
//!
//! A call goes to the current endpoint. Until its deadline, a failure is handled according to its [`KvError`]:
//!
//! | outcome | reads, keep-alives | writes |
//! |---|---|---|
//! | not sent (no connection, no leader, overload) | retried on the next endpoint | retried on the next endpoint |
//! | unknown (no response, timeout) | retried on the next endpoint | returned: the write may have been applied |
//! | rejected, compacted | returned | returned |
//!
//! Lease revocations, and grants for which the client chooses the id, are retried like reads, because a duplicate can
//! be recognized. Their earlier attempts stay in flight, because a commit can take longer than an attempt's timeout.
//! A range, a delete or a transaction outlives its deadline for as long as its response keeps arriving.

mod activity;
mod calls;
mod channel;
mod connection;
mod inspect;
mod login;
mod overlap;
mod rotation;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::Rng;
use tls_kit::Connector;
use tonic::transport::Channel;

pub use channel::{SocketDialer, TcpDialer, TlsDialer, channel};
pub use connection::{EtcdOptions, endpoint, requires_tls};
pub use login::{Line, Login, Token};

use crate::kv::KvError;
use connection::Connections;

/// A client of the store over the network. Clones share connections.
#[derive(Clone)]
pub struct EtcdKv {
    connections: Arc<Connections>,
}

impl EtcdKv {
    /// Creates a client of these endpoints (`HOST:PORT` or a URL). It connects at first use, so this succeeds even if
    /// no replica is up. It must be called within a Tokio runtime, which then drives the connections.
    pub fn connect(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: EtcdOptions,
    ) -> Result<Self, KvError> {
        Self::connect_with(endpoints, options, Connector::system())
    }

    /// Like [`Self::connect`]. `https://` and `unixs://` endpoints use `connector`, and all others plain text.
    pub fn connect_with(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: EtcdOptions,
        connector: Connector,
    ) -> Result<Self, KvError> {
        Ok(Self { connections: Arc::new(Connections::new(endpoints, options, connector)?) })
    }

    /// Creates a client from existing named channels and a source of randomness, as a simulation needs. Use
    /// [`endpoint`] to configure the channels with the client's timeouts.
    pub fn over(
        channels: Vec<(String, Channel)>,
        options: EtcdOptions,
        rng: Arc<dyn Rng>,
    ) -> Result<Self, KvError> {
        Ok(Self { connections: Arc::new(Connections::over(channels, options, rng)?) })
    }

    /// Repeats a call that the store rejects for overload only for `timeout`, and not for the whole call timeout.
    #[must_use]
    pub fn with_overload_timeout(self, timeout: Duration) -> Self {
        self.connections.overload_timeout.get_or_init(|| timeout);
        self
    }

    /// The endpoint that calls go to now.
    pub fn endpoint(&self) -> &str {
        self.connections.current_name()
    }

    /// How long a call may take in all, unless its response is still arriving.
    pub fn call_timeout(&self) -> Duration {
        self.connections.options().call_timeout
    }
}
