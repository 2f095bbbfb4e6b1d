//! Grants the leases that expire the records of finished runs and jobs.
//!
//! Records that finish within a few minutes of each other share one lease, whose TTL is the retention period plus that
//! window.

use std::time::Duration;

use kv_client::{Kv, KvError};
use kv_types::LeaseId;
use kv_types::limits::MAX_LEASE_TTL_S;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::settings::CautiousSettings;

/// The maximum time for which new records are attached to the same lease.
const MAX_SHARED: Duration = Duration::from_secs(300);

/// The shared lease for one retention period.
#[derive(Debug)]
pub struct Retention {
    keep: Duration,
    /// The config key, if another process's longer period replaces `keep`.
    setting: Option<(&'static str, CautiousSettings)>,
    current: Mutex<Option<Granted>>,
}

#[derive(Debug, Clone, Copy)]
struct Granted {
    id: LeaseId,
    /// The period that the lease was granted for.
    keep: Duration,
    shared_until: Instant,
}

impl Retention {
    /// Creates a retention that keeps records for at least `keep`. Zero keeps them forever.
    pub fn new(keep: Duration) -> Self {
        Self { keep, setting: None, current: Mutex::new(None) }
    }

    /// Creates a retention that follows the cluster's most cautious value of `key`. This process has the value `own`.
    pub fn of_setting(settings: &CautiousSettings, key: &'static str, own: Duration) -> Self {
        Self { setting: Some((key, settings.clone())), ..Self::new(own) }
    }

    /// Returns the lease for a record that has just ended, or 0 if it never expires.
    pub async fn lease(&self, kv: &dyn Kv) -> Result<LeaseId, KvError> {
        let keep = match &self.setting {
            Some((key, settings)) => settings.get(kv, key, self.keep).await?,
            None => self.keep,
        };
        // The store rejects a longer lease, so one process with such a value would keep every job from ending.
        if keep.is_zero() || keep.saturating_add(MAX_SHARED).as_secs() > MAX_LEASE_TTL_S.unsigned_abs() {
            return Ok(0);
        }
        // The lock is held across the grant, so that concurrent callers share one lease.
        let mut current = self.current.lock().await;
        if let Some(granted) = *current
            && granted.keep == keep
            && Instant::now() < granted.shared_until
        {
            return Ok(granted.id);
        }
        let shared = MAX_SHARED.min(keep);
        let id = kv.lease_grant(0, keep + shared).await?.id;
        *current = Some(Granted { id, keep, shared_until: Instant::now() + shared });
        Ok(id)
    }

    /// Stops handing out a lease that the store no longer has, so that the next call grants another.
    pub async fn forget(&self, lease: LeaseId) {
        self.current.lock().await.take_if(|granted| granted.id == lease);
    }
}

#[cfg(test)]
mod tests {
    use kv_client::MemKv;
    use kv_types::{Op, Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_longer_period_of_another_process_replaces_the_shared_lease_at_once() {
        let kv = MemKv::new();
        let published =
            |value, caution: u64| json!({ "values": { "k": value }, "caution": { "k": caution } });
        let settings = CautiousSettings::new(serde_json::from_value(published("1m", 1)).unwrap(), None);
        let retention = Retention::of_setting(&settings, "k", Duration::from_secs(60));
        for (value, caution, ttl) in
            [("1s", 0, Some(120)), ("1h", 2, Some(3900)), ("999999d", 3, None), ("0ms", u64::MAX, None)]
        {
            let seen = json!({ "v": 1, "roles": [], "boot": "b", "settings": published(value, caution) });
            let success = vec![Op::put("/node-seen/other", seen.to_string())];
            kv.txn(Txn { success, ..Txn::default() }).await.unwrap();
            let left = kv.lease_time_to_live(retention.lease(&kv).await.unwrap()).await.unwrap();
            assert_eq!(left.map(|left| left.as_secs()), ttl, "{value}");
        }
    }
}
