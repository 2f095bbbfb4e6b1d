//! Rejects new runs while the store is nearly full, so that the rest of its quota is left to the jobs that exist.

use std::time::Duration;

use flink_api::RestError;
use http::StatusCode;
use kv_client::{Kv, Usage};
use records::budget::with_majority_quota;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// The share of the quota, in percent, above which runs are rejected. The history budget starts to free space at 85%.
const MAX_SHARE: u64 = 90;
/// The highest rate at which runs are expected to fill the store, in bytes per millisecond.
pub(crate) const FILL_RATE: u64 = 16 << 10;
/// The longest time for which a reading of the store's usage is trusted.
const MAX_AGE: Duration = Duration::from_secs(2);
/// How long a submission waits for a reading.
const READ_DEADLINE: Duration = Duration::from_secs(1);

/// The last reading of the store's usage, and when it expires.
#[derive(Debug, Default)]
pub(crate) struct Quota(Mutex<Option<(Instant, Option<Usage>)>>);

impl Quota {
    /// Fails with 507 if the store is nearly full. It passes if the store does not report its usage.
    pub(crate) async fn check(&self, kv: &dyn Kv) -> Result<(), RestError> {
        let Some(Usage { used, quota, .. }) = self.usage(kv).await.filter(|usage| usage.used > limit(*usage))
        else {
            return Ok(());
        };
        let text = format!(
            "the metastore uses {used} of its quota of {quota} bytes, and keeps the last {}% for running jobs; raise \
             quota on the replicas, or wait until trigger ids expire and lower run.token-retention",
            100 - MAX_SHARE
        );
        Err(RestError::new(StatusCode::INSUFFICIENT_STORAGE, text))
    }

    async fn usage(&self, kv: &dyn Kv) -> Option<Usage> {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if let Some((_, usage)) = last.filter(|(expires, _)| asked < *expires) {
            return usage;
        }
        let mut usage =
            timeout(READ_DEADLINE, kv.usage()).await.ok().and_then(Result::ok).flatten().map(|it| it.value);
        // The replica that has responded may have a smaller quota than the others, which still take the writes.
        if let Some(own) = usage.filter(|usage| usage.used > limit(*usage)) {
            usage = with_majority_quota(kv, own).await.or(usage);
        }
        let time_to_fill = |usage| Duration::from_millis(limit(usage).saturating_sub(usage.used) / FILL_RATE);
        *last = Some((Instant::now() + usage.map_or(MAX_AGE, time_to_fill).min(MAX_AGE), usage));
        usage
    }
}

fn limit(usage: Usage) -> u64 {
    usage.quota / 100 * MAX_SHARE
}
