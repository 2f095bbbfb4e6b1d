//! Counts and logs rejected connections, with at most one line a minute for each listener, address and cause.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_secs(60);
/// Lines per window, from all addresses together.
const MAX_LINES: usize = 100;

static FAILURES: AtomicU64 = AtomicU64::new(0);
static RECENT: Mutex<Recent> = Mutex::new(Recent(BTreeMap::new()));

type Key = (&'static str, Option<IpAddr>, String);

/// When each line was last logged.
struct Recent(BTreeMap<Key, Instant>);

impl Recent {
    fn admit(&mut self, key: Key, now: Instant) -> bool {
        self.0.retain(|_, logged| now.duration_since(*logged) < WINDOW);
        let is_new = self.0.len() < MAX_LINES && !self.0.contains_key(&key);
        if is_new {
            self.0.insert(key, now);
        }
        is_new
    }
}

/// Counts and logs a connection that `listener` rejected. An [`crate::Acceptor`] does so for its own checks.
pub fn log_rejection(listener: &'static str, peer: Option<SocketAddr>, cause: &str) {
    FAILURES.fetch_add(1, Ordering::Relaxed);
    if RECENT.lock().admit((listener, peer.map(|peer| peer.ip()), cause.to_owned()), Instant::now()) {
        tracing::warn!(listener, peer = peer.map(tracing::field::display), cause, "TLS handshake failed");
    }
}

/// How many incoming TLS handshakes have failed in this process.
pub fn handshake_failures() -> u64 {
    FAILURES.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_limited_per_peer_and_in_total() {
        let (mut recent, start) = (Recent(BTreeMap::new()), Instant::now());
        let key = |host: u8| ("client", Some(IpAddr::from([10, 0, 0, host])), "expired".to_owned());
        assert!(recent.admit(key(0), start));
        assert!(!recent.admit(key(0), start + WINDOW / 2));
        assert_eq!((1..=255).filter(|&host| recent.admit(key(host), start)).count(), MAX_LINES - 1);
        assert!(recent.admit(key(0), start + WINDOW));
    }
}
