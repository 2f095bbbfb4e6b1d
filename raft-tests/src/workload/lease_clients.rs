//! Runs simulated clients that grant a lease, attach keys, renew on time or late, and then revoke it or let it expire.
//! The clients assert nothing. Their calls are recorded in the history, which the checkers verify.

use std::time::Duration;

use bytes::Bytes;
use kv_client::{Kv, KvError};
use kv_types::{LeaseId, PutRequest, RangeRequest};
use tokio::time::Instant;

use super::env::Client;

/// The prefix of keys that are attached to leases.
pub(crate) const PREFIX: &str = "l/";
/// The number of keys that all lease clients share. A put moves such a key from one lease to another.
const SHARED_KEYS: usize = 3;
/// Range of the requested TTL in seconds. The store may raise it to its minimum.
const TTL_SECONDS: (usize, usize) = (1, 3);
/// How long after its TTL a client waits for a lease to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum delay of a late renewal. The leader checks for expired leases four times a second.
const MAX_RENEWAL_DELAY: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct LeaseClient {
    client: Client,
    pause: Duration,
    write_count: u64,
}

#[derive(Clone, Copy)]
struct Lease {
    id: LeaseId,
    ttl: Duration,
}

impl LeaseClient {
    pub(crate) fn new(client: Client, pause: Duration) -> Self {
        Self { client, pause, write_count: 0 }
    }

    /// Takes one lease after another through its life cycle, until the simulation ends.
    pub(crate) async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            loop {
                self.client.pause(self.pause).await;
                if let Some(lease) = self.grant().await {
                    self.exercise(lease).await;
                }
            }
        })
        .await;
    }

    async fn grant(&mut self) -> Option<Lease> {
        let ttl = TTL_SECONDS.0 + self.client.rng.below(TTL_SECONDS.1 - TTL_SECONDS.0 + 1);
        // An explicit id lets the client look the lease up after a lost response. With 0, the store chooses.
        let random_id = (self.client.rng.bits() as i64).unsigned_abs() as LeaseId;
        let id = if self.client.rng.one_in(2) { random_id.max(1) } else { 0 };
        self.client.count("lease grant");
        match self.client.kv.lease_grant(id, Duration::from_secs(ttl as u64)).await {
            Ok(granted) => Some(Lease { id: granted.id, ttl: granted.ttl }),
            Err(KvError::Unknown(_)) if id != 0 => {
                let remaining = self.client.kv.lease_time_to_live(id).await.ok().flatten()?;
                Some(Lease { id, ttl: remaining })
            }
            Err(_) => None,
        }
    }

    async fn exercise(&mut self, lease: Lease) {
        for _ in 0..1 + self.client.rng.below(3) {
            self.attach_key(lease).await;
        }
        match self.client.rng.below(4) {
            0 => self.renew_in_time(lease).await,
            _ => self.renew_after_ttl(lease).await,
        }
        match self.client.rng.below(3) {
            0 => self.revoke(lease).await,
            _ => self.await_expiry(lease).await,
        }
    }

    fn key(&mut self) -> Bytes {
        let name = if self.client.rng.one_in(3) {
            format!("{PREFIX}{}", self.client.rng.below(SHARED_KEYS))
        } else {
            format!("{PREFIX}{}/{}", self.client.id, self.client.rng.below(3))
        };
        name.into()
    }

    async fn attach_key(&mut self, lease: Lease) {
        self.write_count += 1;
        let value = format!("{}.{}", self.client.id, self.write_count).into();
        let request = PutRequest { key: self.key(), value, lease: lease.id, ..PutRequest::default() };
        self.client.count("put on a lease");
        if let Ok(reply) = self.client.kv.put(request).await {
            self.client.env.observe_revision(reply.revision);
        }
    }

    /// Returns false only if the store reports that the lease is gone.
    async fn renew(&mut self, lease: Lease) -> bool {
        self.client.count("lease keep-alive");
        match self.client.kv.lease_keep_alive(lease.id).await {
            Ok(None) => {
                self.client.count("lease found gone");
                false
            }
            Ok(Some(_)) | Err(_) => true,
        }
    }

    async fn renew_in_time(&mut self, lease: Lease) {
        for _ in 0..2 + self.client.rng.below(6) {
            self.client.sleep(lease.ttl / 5, lease.ttl / 2).await;
            if !self.renew(lease).await {
                return;
            }
            if self.client.rng.one_in(3) {
                self.attach_key(lease).await;
            }
        }
    }

    /// Renews just after the TTL has elapsed, so that the renewal races with the expiry.
    async fn renew_after_ttl(&mut self, lease: Lease) {
        for _ in 0..2 + self.client.rng.below(6) {
            self.client.sleep(lease.ttl, lease.ttl + MAX_RENEWAL_DELAY).await;
            if !self.renew(lease).await {
                return;
            }
            if self.client.rng.one_in(3) {
                self.attach_key(lease).await;
            }
            self.poll(lease).await;
        }
    }

    async fn revoke(&mut self, lease: Lease) {
        self.client.count("lease revoke");
        // A rejection is expected if the lease has already expired.
        let _ = self.client.kv.lease_revoke(lease.id).await;
        self.poll(lease).await;
    }

    /// Reads the leased keys and returns the remaining TTL: `Some(None)` if the lease is gone, `None` on an error.
    async fn poll(&mut self, lease: Lease) -> Option<Option<Duration>> {
        self.client.count("lease time-to-live");
        let remaining = self.client.kv.lease_time_to_live(lease.id).await.ok();
        if let Ok(reply) = self.client.kv.range(RangeRequest::prefix(PREFIX)).await {
            self.client.env.observe_revision(reply.revision);
        }
        remaining
    }

    /// Polls until the lease has expired, for a bounded time. Then attaches a key to it, which the store must reject.
    async fn await_expiry(&mut self, lease: Lease) {
        self.client.sleep(lease.ttl / 2, lease.ttl).await;
        let deadline = Instant::now() + lease.ttl + EXPIRY_TIMEOUT;
        while Instant::now() < deadline {
            if self.poll(lease).await == Some(None) {
                self.client.count("lease ran out");
                return self.attach_key(lease).await;
            }
            self.client.pause(POLL_INTERVAL).await;
        }
    }
}
