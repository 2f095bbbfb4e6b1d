//! Keeps a lease alive, and reports until when it is certain to be valid.
//!
//! The store counts the TTL from when it receives a renewal. The client counts from when it *sent* the last
//! acknowledged renewal, so its deadline comes first, provided that both clocks run at about the same rate. Until that
//! deadline, no other process can acquire the keys attached to the lease. [`LeaseKeeper`] reports the deadline on the
//! caller's monotonic clock.

use std::sync::Arc;
use std::time::Duration;

use meta_types::LeaseId;
use meta_types::seams::Clock;
use tokio::sync::watch;

use crate::kv::{Kv, KvError, LeaseGranted};

/// The number of renewals per TTL.
pub const RENEWALS_PER_TTL: u32 = 5;

/// The state of a lease, as far as the client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease is valid at least until this time on the keeper's clock.
    Held {
        /// The send time of the last acknowledged renewal, plus the TTL.
        until: Duration,
    },
    /// The lease has expired or was revoked.
    Lost,
}

/// Renews a granted lease and publishes its state.
#[derive(Clone)]
pub struct LeaseKeeper {
    kv: Arc<dyn Kv>,
    clock: Arc<dyn Clock>,
    lease: LeaseGranted,
    state: watch::Sender<LeaseState>,
}

impl LeaseKeeper {
    /// Grants a lease. Nothing renews it until [`LeaseKeeper::run`] runs.
    pub async fn grant(kv: Arc<dyn Kv>, ttl: Duration, clock: Arc<dyn Clock>) -> Result<Self, KvError> {
        let sent = clock.now();
        let lease = kv.lease_grant(0, ttl).await?;
        let (state, _) = watch::channel(LeaseState::Held { until: sent + lease.ttl });
        Ok(Self { kv, clock, lease, state })
    }

    /// The lease's id.
    pub fn id(&self) -> LeaseId {
        self.lease.id
    }

    /// Returns the granted TTL.
    pub fn ttl(&self) -> Duration {
        self.lease.ttl
    }

    /// Subscribes to the lease's state, which changes at each renewal and when the lease is lost.
    pub fn state(&self) -> watch::Receiver<LeaseState> {
        self.state.subscribe()
    }

    /// Renews the lease until the store reports that it has expired. If other work must not delay the renewals, run
    /// this on a dedicated thread with its own runtime and client.
    pub async fn run(&self) {
        let every = self.lease.ttl / RENEWALS_PER_TTL;
        loop {
            tokio::time::sleep(every).await;
            if !self.renew(every).await {
                return;
            }
        }
    }

    /// Attempts one renewal within `limit`. Returns false only if the lease has expired or was revoked.
    pub async fn renew(&self, limit: Duration) -> bool {
        let sent = self.clock.now();
        match tokio::time::timeout(limit, self.kv.lease_keep_alive(self.lease.id)).await {
            Ok(Ok(Some(ttl))) => {
                self.state.send_replace(LeaseState::Held { until: sent + ttl });
                true
            }
            Ok(Ok(None)) => {
                self.state.send_replace(LeaseState::Lost);
                false
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, lease = self.lease.id, "failed to renew the lease; retrying");
                true
            }
            Err(_) => true,
        }
    }

    /// Revokes the lease, which deletes the keys attached to it. An expired lease is not an error.
    pub async fn revoke(&self) -> Result<(), KvError> {
        self.state.send_replace(LeaseState::Lost);
        match self.kv.lease_revoke(self.lease.id).await {
            Err(KvError::Rejected { code: NOT_FOUND, .. }) => Ok(()),
            other => other,
        }
    }
}

/// The gRPC status code for an unknown lease.
const NOT_FOUND: i32 = 5;
