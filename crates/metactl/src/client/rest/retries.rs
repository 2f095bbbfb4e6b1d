//! Decides how often a request that is safe to repeat is sent.
//!
//! Each address is tried once in any case. One address may be a load balancer, so a further attempt may reach another
//! dispatcher.

use std::time::Duration;

use retry_policy::Policy;

use crate::cli::Retries;

/// The delay between two rounds over all addresses.
pub(super) const BACKOFF: Policy = Policy::new(Duration::from_millis(200), Duration::from_secs(4));

/// Why an attempt has failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setback {
    /// Another attempt at that address would fail in the same way.
    Lasting,
    /// The connection was refused, or the dispatcher responded with 503.
    Declined,
    /// The connection broke, or a proxy got no response from a dispatcher.
    Interrupted,
    TimedOut,
}

impl Retries {
    /// Returns the number of attempts, over all addresses, after which no further round begins.
    pub(super) fn attempts(self, setback: Setback) -> usize {
        match (self, setback) {
            (Self::Never, _) | (_, Setback::Lasting) | (Self::Brief, Setback::TimedOut) => 1,
            (Self::Brief, _) | (_, Setback::Declined) => 3,
            (Self::Submission, Setback::Interrupted | Setback::TimedOut) => 7,
        }
    }
}
