//! Logs one summary of the slow requests in each interval, with the slowest log sync as a likely cause.

use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;
use crate::metrics::slow_calls::Slow;

/// Interval between summaries.
const EVERY: Duration = Duration::from_secs(10);

/// Runs until the shutdown.
pub(crate) async fn run(context: Arc<Context>) {
    let mut syncs = context.consensus.flush_report();
    loop {
        tokio::time::sleep(EVERY).await;
        let before = std::mem::replace(&mut syncs, context.consensus.flush_report());
        let calls = &context.metrics.slow;
        let Some(Slow { calls: count, longest, method }) = calls.take() else { continue };
        let sync = syncs.longest_since(&before);
        tracing::warn!(
            calls = count,
            longest = ?longest,
            method = ?method,
            log_sync = %sync.map_or_else(|| "none ended".into(), |most| format!("up to {most:?}")),
            "calls took longer than {:?}; log_sync is the slowest sync of this replica's log that ended meanwhile",
            calls.limit(),
        );
    }
}
