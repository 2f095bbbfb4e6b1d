//! Binds ports. An unprotected port may only use loopback unless `security.insecure` is set.

use std::{io, net::SocketAddr};

use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket};

/// Length of the listen backlog of a shared port.
const BACKLOG: u32 = 1024;

/// Why a port could not be bound.
#[derive(Debug, Error)]
pub enum BindError {
    /// Another socket has the port.
    #[error(
        "{key} = \"{addr}\": the port is in use; stop the process that uses it, or set {key} to another port"
    )]
    InUse {
        /// The address.
        addr: SocketAddr,
        /// The config key that sets it.
        key: &'static str,
    },
    /// The address is not loopback, the port has no authentication, and `security.insecure` is not set.
    #[error(
        "{key} = \"{addr}\" is reachable from other machines without authentication: {exposes}. \
         Secure the cluster with `metactl cluster init` (security.enable), bind 127.0.0.1, \
         or set security.insecure = true if the network is trusted"
    )]
    NeedsInsecure {
        /// The address.
        addr: SocketAddr,
        /// The config key that sets it.
        key: &'static str,
        /// What a client of the port could do.
        exposes: &'static str,
    },
    /// The operating system returned another error.
    #[error("{key} = \"{addr}\": {source}")]
    Refused {
        /// The address.
        addr: SocketAddr,
        /// The config key that sets it.
        key: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

/// A port to bind.
#[derive(Debug, Clone, Copy)]
pub struct Listen {
    /// The address; port 0 selects a free port.
    pub addr: SocketAddr,
    /// The config key that sets it, named in every error.
    pub key: &'static str,
    /// What a client of the port could do, as a clause for error messages.
    pub exposes: &'static str,
    /// Value of `security.insecure`.
    pub insecure: bool,
}

impl Listen {
    /// Applies the loopback rule of [`Binding::bind`] without binding the port.
    pub fn check(&self) -> Result<(), BindError> {
        let Self { addr, key, exposes, insecure } = *self;
        if insecure || addr.ip().is_loopback() {
            Ok(())
        } else {
            Err(BindError::NeedsInsecure { addr, key, exposes })
        }
    }
}

/// A request to bind a port.
#[derive(Debug, Clone, Copy)]
pub struct Binding {
    listen: Listen,
    last_port: u16,
    is_protected: bool,
    reuse_port: bool,
}

impl Binding {
    /// Asks for exactly the port of `listen`, without authentication. Port 0 selects any free port.
    pub fn new(listen: Listen) -> Self {
        Self { listen, last_port: 0, is_protected: false, reuse_port: false }
    }

    /// Accepts the first free port up to and including `last_port`.
    pub fn up_to(self, last_port: u16) -> Self {
        Self { last_port, ..self }
    }

    /// Sets whether authentication protects the port, which allows any address without a warning.
    pub fn protected(self, is_protected: bool) -> Self {
        Self { is_protected, ..self }
    }

    /// Sets whether other sockets of this user that set `SO_REUSEPORT` share the port.
    pub fn reuse_port(self, reuse_port: bool) -> Self {
        Self { reuse_port, ..self }
    }

    /// Binds the port. Unless it is protected, anything but loopback needs `security.insecure = true` and is logged as a
    /// warning. The first call derives the process's connection limits from its file descriptor limit.
    pub async fn bind(mut self) -> Result<TcpListener, BindError> {
        loop {
            let port = self.listen.addr.port();
            match self.bind_once().await {
                Err(BindError::InUse { .. }) if port != 0 && port < self.last_port => {
                    self.listen.addr.set_port(port + 1)
                }
                other => return other,
            }
        }
    }

    async fn bind_once(self) -> Result<TcpListener, BindError> {
        let Listen { addr, key, exposes, .. } = self.listen;
        if !self.is_protected && !addr.ip().is_loopback() {
            self.listen.check()?;
            tracing::warn!(%addr, key, "port is open to other machines without authentication: {exposes}");
        }
        connections::enforce_descriptor_limit();
        let bound = if self.reuse_port { bind_shared(addr) } else { TcpListener::bind(addr).await };
        bound.map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { addr, key },
            _ => BindError::Refused { addr, key, source },
        })
    }
}

fn bind_shared(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn bind(listen: Listen) -> Result<TcpListener, BindError> {
        Binding::new(listen).bind().await
    }

    fn listen(addr: &str) -> Listen {
        Listen {
            addr: addr.parse().unwrap(),
            key: "listen.client",
            exposes: "anybody reads every key",
            insecure: false,
        }
    }

    #[tokio::test]
    async fn a_port_in_use_names_the_port_and_the_key() {
        let held = bind(listen("127.0.0.1:0")).await.unwrap();
        let addr = held.local_addr().unwrap();
        let error = bind(Listen { addr, ..listen("127.0.0.1:0") }).await.unwrap_err().to_string();
        assert!(error.contains(&addr.to_string()) && error.contains("listen.client"), "{error}");
        assert_eq!(error.lines().count(), 1);
    }

    #[tokio::test]
    async fn another_address_than_loopback_needs_the_word() {
        let error = bind(listen("0.0.0.0:0")).await.unwrap_err();
        assert!(matches!(error, BindError::NeedsInsecure { .. }));
        assert!(error.to_string().contains("anybody reads every key"));
    }

    #[tokio::test]
    async fn a_range_takes_the_next_free_port() {
        let held = bind(listen("127.0.0.1:0")).await.unwrap();
        let addr = held.local_addr().unwrap();
        let last = addr.port().saturating_add(200);
        let next = Binding::new(Listen { addr, ..listen("127.0.0.1:0") }).up_to(last).bind().await.unwrap();
        assert!(next.local_addr().unwrap().port() > addr.port());
    }
}
