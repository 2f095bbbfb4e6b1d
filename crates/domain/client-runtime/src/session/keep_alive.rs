//! Renews a lease until the store reports that it has expired.

use std::time::Duration;

use kv_client::{Kv, KvError};
use kv_types::LeaseId;
use retry_policy::Policy;
use tokio::time::{Instant, sleep_until, timeout};

use super::LEASE_NOT_FOUND;

/// The schedule on which a lease is renewed. Set the optional fields after [`KeepAlive::every`].
#[derive(Debug, Clone, Copy)]
pub struct KeepAlive {
    interval: Duration,
    /// The backoff after a failed renewal. Defaults to [`Policy::SESSION`].
    pub retry: Policy,
    /// The deadline of one renewal. It doubles after each timeout, so that a slow store can acknowledge a later renewal.
    /// By default only the client's own deadline applies.
    pub timeout: Option<Duration>,
}

impl KeepAlive {
    /// Sends each renewal `interval` after the previous one was sent.
    pub fn every(interval: Duration) -> Self {
        Self { interval, retry: Policy::SESSION, timeout: None }
    }

    /// Returns once the lease has expired or was revoked. Drop the future to stop renewing.
    ///
    /// For each acknowledged renewal, `acknowledged` receives the value of `clock` from before the request was sent.
    /// The store counts the TTL from receipt, so a deadline based on that value never outlasts the lease.
    pub async fn run<T>(self, kv: &dyn Kv, lease: LeaseId, clock: impl Fn() -> T, acknowledged: impl Fn(T)) {
        let mut backoff = self.retry.start();
        let mut next = Instant::now() + self.interval;
        let mut limit = self.timeout;
        loop {
            sleep_until(next).await;
            next = Instant::now() + self.interval;
            let sent_at = clock();
            let renewed = match limit {
                Some(limit) => timeout(limit, kv.lease_keep_alive(lease)).await,
                None => Ok(kv.lease_keep_alive(lease).await),
            };
            match renewed {
                Ok(Ok(Some(_))) => {
                    acknowledged(sent_at);
                    backoff.reset();
                    continue;
                }
                Ok(Ok(None) | Err(KvError::Rejected { code: LEASE_NOT_FOUND, .. })) => return,
                Ok(Err(error)) => tracing::warn!(%error, "failed to renew the node lease; retrying"),
                Err(_) => {
                    tracing::warn!("timed out renewing the node lease; retrying");
                    limit = limit.map(|limit| limit.saturating_mul(2));
                }
            }
            next = Instant::now() + backoff.next_delay();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kv_client::MemKv;
    use kv_client::testing::faulty::Faulty;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_store_that_is_slower_than_the_timeout_renews_the_lease() {
        let (store, write_time) = (MemKv::new(), Duration::from_millis(2300));
        let lease = store.grant(Duration::from_secs(15)).id;
        let store = Faulty::new(store, []);
        store.slow_writes(write_time);
        let mut keep_alive = KeepAlive::every(Duration::from_millis(250));
        keep_alive.timeout = Some(Duration::from_secs(1));
        let age = Cell::new(None);
        let renewing =
            keep_alive.run(&store, lease, Instant::now, |sent_at| age.set(Some(sent_at.elapsed())));
        timeout(Duration::from_secs(12), renewing).await.unwrap_err();
        assert_eq!(age.get(), Some(write_time), "a renewal counts from when it was sent");
    }
}
