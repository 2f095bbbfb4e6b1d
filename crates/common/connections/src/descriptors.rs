//! Raises the process's file descriptor limit (`RLIMIT_NOFILE`) and divides it between clients and a reserve.
//!
//! A limit of 1,024 allows 768 connections to the client and metrics ports, or 256 to the REST and node API, and 96
//! to the peer port. Deadlines free them: 10 s for the handshake and the first request head, 60 to 90 s for a silent
//! request body on the REST and node API, and 300 s for a silent peer. A connection that has carried a gRPC call has
//! none.

use std::io;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit is not raised above this. Some container runtimes set a hard limit of a billion.
const MAX_RAISED: u64 = 1 << 20;
/// The smallest reserve, unless that is more than half of the limit.
const MIN_RESERVE: usize = 128;
/// Maximum number of connections to a peer port. Each peer needs about three.
const MAX_PEER_CONNECTIONS: usize = 256;

static INHERITED: OnceLock<u64> = OnceLock::new();
static ENFORCED: OnceLock<Budget> = OnceLock::new();

/// Raises the soft limit to the hard limit, or to 1,048,576 if that is lower. Call it before any port is bound.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(u64::MAX).min(MAX_RAISED);
    if let Some(current) = current.filter(|current| *current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })?;
        INHERITED.get_or_init(|| current);
    }
    Ok(())
}

/// The soft limit that the process started with, if [`raise_descriptor_limit`] changed it.
///
/// Other programs should run with this limit: those that use `select` break on descriptors above 1023.
pub fn inherited_descriptor_limit() -> Option<u64> {
    INHERITED.get().copied()
}

/// Derives the limits of all later [`Limiter`](crate::Limiter)s from the current soft limit. Only the first call
/// has an effect. The simulator never calls it, so its runs do not depend on the host or on each other.
pub fn enforce_descriptor_limit() {
    ENFORCED.get_or_init(|| {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        limit.map_or(Budget::UNLIMITED, Budget::of)
    });
}

/// The descriptors that incoming connections may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget {
    /// Shared by all listeners of the process except the peer port.
    pub(crate) clients: usize,
    /// For the peer port, out of the reserve.
    pub(crate) peers: usize,
}

impl Budget {
    pub(crate) const UNLIMITED: Self = Self { clients: usize::MAX, peers: MAX_PEER_CONNECTIONS };

    pub(crate) fn enforced() -> Option<Self> {
        ENFORCED.get().copied()
    }

    fn of(limit: usize) -> Self {
        let reserve = (limit / 4).max(MIN_RESERVE.min(limit / 2));
        Self { clients: limit - reserve, peers: (reserve / 8 * 3).min(MAX_PEER_CONNECTIONS) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_is_reserved_and_more_of_a_small_limit() {
        for (limit, clients, peers) in [(128, 64, 24), (256, 128, 48), (1024, 768, 96), (65_536, 49_152, 256)]
        {
            assert_eq!(Budget::of(limit), Budget { clients, peers });
        }
    }
}
