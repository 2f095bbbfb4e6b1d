//! Grants the leases that expire the records of finished runs and jobs.
//!
//! Records that finish within a few minutes of each other share one lease, whose TTL is the retention period plus that
//! window.

use std::time::Duration;

use meta_client::{Kv, KvError};
use meta_types::LeaseId;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The maximum time for which new records are attached to the same lease.
const MAX_SHARED: Duration = Duration::from_secs(300);

/// The shared lease for one retention period.
#[derive(Debug)]
pub struct Retention {
    keep: Duration,
    current: Mutex<Option<(LeaseId, Instant)>>,
}

impl Retention {
    /// Creates a retention that keeps records for at least `keep`. Zero keeps them forever.
    pub fn new(keep: Duration) -> Self {
        Self { keep, current: Mutex::new(None) }
    }

    /// Returns the lease for a record that has just ended, or 0 if it never expires.
    pub async fn lease(&self, kv: &dyn Kv) -> Result<LeaseId, KvError> {
        if self.keep.is_zero() {
            return Ok(0);
        }
        // The lock is held across the grant, so that concurrent callers share one lease.
        let mut current = self.current.lock().await;
        if let Some((id, until)) = *current
            && Instant::now() < until
        {
            return Ok(id);
        }
        let shared = MAX_SHARED.min(self.keep);
        let granted = kv.lease_grant(0, self.keep + shared).await?;
        *current = Some((granted.id, Instant::now() + shared));
        Ok(granted.id)
    }

    /// Stops handing out a lease that the store no longer has, so that the next call grants another.
    pub async fn forget(&self, lease: LeaseId) {
        self.current.lock().await.take_if(|(id, _)| *id == lease);
    }
}
