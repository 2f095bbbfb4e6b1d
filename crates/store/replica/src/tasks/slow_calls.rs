//! Logs one summary of the slow requests in each interval, with the slowest log sync as a likely cause.

use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;
use crate::metrics::slow_calls::SlowSummary;

/// Interval between summaries.
const INTERVAL: Duration = Duration::from_secs(10);

/// Logs a summary after each interval that had a slow request. Never returns.
pub(crate) async fn run(context: Arc<Context>) {
    let mut syncs = context.consensus.flush_report();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::replace(&mut syncs, context.consensus.flush_report());
        let calls = &context.metrics.slow;
        let Some(SlowSummary { calls: count, longest, method }) = calls.take() else { continue };
        let sync = syncs.longest_since(&before);
        tracing::warn!(
            calls = count,
            longest = ?longest,
            method = ?method,
            log_sync = %sync.map_or_else(|| "none completed".into(), |most| format!("up to {most:?}")),
            threshold = ?calls.limit(),
            "requests took too long; log_sync is this replica's slowest log sync in the same interval",
        );
    }
}
