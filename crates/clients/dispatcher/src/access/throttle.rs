//! Counts failed authentications by client address.
//!
//! Only failures are slowed down, so a client with a stale token cannot lock out others behind the same proxy.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The period in which `web.auth.max-failures` applies.
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of addresses in one window. Further addresses are throttled from their first failure.
const MAX_ADDRESSES: usize = 10_000;

/// The failures of the current window.
pub(super) struct Throttle {
    max_failures: u32,
    window: Mutex<(Instant, HashMap<IpAddr, u32>)>,
}

impl Throttle {
    /// A limit of 0 disables the throttle.
    pub(crate) fn new(max_failures: u32) -> Self {
        Self { max_failures, window: Mutex::new((Instant::now(), HashMap::new())) }
    }

    /// Counts a failure. If the address is over the limit, returns the time until the window ends.
    pub(crate) fn count_failure(&self, address: IpAddr) -> Option<Duration> {
        if self.max_failures == 0 {
            return None;
        }
        let mut window = self.window.lock();
        if window.0.elapsed() >= WINDOW {
            *window = (Instant::now(), HashMap::new());
        }
        let (started_at, failures) = &mut *window;
        let (network, remaining) = (network_of(address), WINDOW.saturating_sub(started_at.elapsed()));
        if failures.len() >= MAX_ADDRESSES && !failures.contains_key(&network) {
            return Some(remaining);
        }
        let count = failures.entry(network).or_default();
        *count = count.saturating_add(1);
        (*count > self.max_failures).then_some(remaining)
    }
}

/// Maps an IPv6 address to its /64, because one host can use all of it.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}
