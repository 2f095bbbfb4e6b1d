//! Limits the rate of failed logins.
//!
//! Failures count per source address, and per user name at that address. They never count per user alone, because any
//! stranger could then lock a user out. On a Unix socket, the client's user id takes the place of the address.

use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::Clock;
use parking_lot::Mutex;

use super::expiring::ExpiringMap;

const WINDOW_MS: u64 = 60_000;
/// The limit for an address, as a multiple of the limit for one user at that address.
const ADDRESS_FACTOR: u64 = 10;

/// Identifies the buckets that a login counts against.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    origin: Origin,
    /// Hashed, so that an entry has a fixed size.
    user: [u8; 32],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Origin {
    network: Option<IpAddr>,
    uid: Option<u32>,
}

impl Source {
    pub(crate) fn new(address: Option<SocketAddr>, uid: Option<u32>, user: &str) -> Self {
        let network = address.map(|address| match address.ip().to_canonical() {
            // One host usually controls a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
            ip => ip,
        });
        Self { origin: Origin { network, uid }, user: blake3::hash(user.as_bytes()).into() }
    }
}

/// Leaky buckets. An entry expires when its bucket has drained.
struct Buckets<K> {
    /// Time that one failure takes to drain. 0 disables the limit.
    cost_ms: u64,
    drained_at: Mutex<ExpiringMap<K, ()>>,
}

impl<K: Hash + Eq> Buckets<K> {
    fn new(per_minute: u64) -> Self {
        Self { cost_ms: WINDOW_MS.checked_div(per_minute).unwrap_or(0), drained_at: Mutex::default() }
    }

    /// Milliseconds until the bucket can take another failure.
    fn wait_ms(&self, key: &K, now: u64) -> u64 {
        let level = self.drained_at.lock().get(key, now).map_or(0, |((), at)| at - now);
        (level + self.cost_ms).saturating_sub(WINDOW_MS)
    }

    fn add(&self, key: K, now: u64) {
        let mut drained_at = self.drained_at.lock();
        let from = drained_at.get(&key, now).map_or(now, |((), at)| *at);
        drained_at.insert(key, (), from + self.cost_ms, now);
    }
}

/// Counts the failed logins at one replica.
pub(crate) struct LoginLimit {
    users: Buckets<Source>,
    addresses: Buckets<Origin>,
    clock: Arc<dyn Clock>,
}

impl LoginLimit {
    /// Allows `per_minute` failures for one user from one address. 0 disables the limit.
    pub(crate) fn new(per_minute: u32, clock: Arc<dyn Clock>) -> Self {
        let per_minute = u64::from(per_minute);
        Self { users: Buckets::new(per_minute), addresses: Buckets::new(per_minute * ADDRESS_FACTOR), clock }
    }

    /// Fails with the time to wait if `source` has reached a limit.
    pub(crate) fn check(&self, source: &Source) -> Result<(), Duration> {
        let now = self.now();
        match self.users.wait_ms(source, now).max(self.addresses.wait_ms(&source.origin, now)) {
            0 => Ok(()),
            wait => Err(Duration::from_millis(wait)),
        }
    }

    /// Records the result of a login. Success does not clear the address's failures, or one valid account would allow
    /// unlimited guesses at the others.
    pub(crate) fn record(&self, source: Source, succeeded: bool) {
        if succeeded {
            self.users.drained_at.lock().remove(&source);
        } else {
            let now = self.now();
            self.users.add(source, now);
            self.addresses.add(source.origin, now);
        }
    }

    fn now(&self) -> u64 {
        self.clock.now().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct TestClock(Mutex<Duration>);

    impl Clock for TestClock {
        fn now(&self) -> Duration {
            *self.0.lock()
        }
    }

    fn source(address: &str, user: &str) -> Source {
        Source::new(Some(SocketAddr::new(address.parse().unwrap(), 1)), None, user)
    }

    /// Fails logins until they are rejected, and returns how many were allowed.
    fn exhaust(limit: &LoginLimit, source: impl Fn(usize) -> Source) -> usize {
        let allowed = (0..1_000).map(source).take_while(|source| limit.check(source).is_ok());
        allowed.map(|source| limit.record(source, false)).count()
    }

    #[test]
    fn failures_block_only_that_user_at_that_address_until_they_drain() {
        let clock = Arc::new(TestClock::default());
        let limit = LoginLimit::new(10, clock.clone());
        assert_eq!(exhaust(&limit, |_| source("10.0.0.1", "root")), 10);
        assert_eq!(limit.check(&source("::ffff:10.0.0.1", "root")), Err(Duration::from_secs(6)));
        assert_eq!(limit.check(&source("10.0.0.2", "root")), Ok(()));
        assert_eq!(limit.check(&source("10.0.0.1", "alice")), Ok(()));
        *clock.0.lock() += Duration::from_secs(6);
        assert_eq!(exhaust(&limit, |_| source("10.0.0.1", "root")), 1);
    }

    #[test]
    fn a_network_cannot_escape_the_limit_with_other_names_or_a_valid_login() {
        let limit = LoginLimit::new(10, Arc::new(TestClock::default()));
        assert_eq!(exhaust(&limit, |n| source(&format!("2001:db8::{n}"), &format!("user{n}"))), 100);
        limit.record(source("2001:db8::1", "alice"), true);
        assert!(limit.check(&source("2001:db8::1", "root")).is_err());
        assert_eq!(limit.check(&source("2001:db8:0:1::1", "root")), Ok(()));
    }

    #[test]
    fn on_a_unix_socket_one_local_user_cannot_lock_out_another() {
        let limit = LoginLimit::new(10, Arc::new(TestClock::default()));
        assert_eq!(exhaust(&limit, |n| Source::new(None, Some(65_534), &format!("user{n}"))), 100);
        assert_eq!(limit.check(&Source::new(None, Some(1_000), "user0")), Ok(()));
    }

    #[test]
    fn zero_disables_the_limit() {
        let limit = LoginLimit::new(0, Arc::new(TestClock::default()));
        assert_eq!(exhaust(&limit, |_| source("10.0.0.1", "root")), 1_000);
    }
}
