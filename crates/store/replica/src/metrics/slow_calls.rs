//! Aggregates slow requests, which tend to come in bursts, for the summary that `tasks::slow_calls` logs.

use std::time::Duration;

use parking_lot::Mutex;

use super::Rpc;

/// The slow calls since the last summary was logged.
#[derive(Debug)]
pub(crate) struct SlowCalls {
    /// The latency above which a call is slow. Zero disables the report.
    limit: Duration,
    since: Mutex<Option<SlowSummary>>,
}

/// The number of slow calls in an interval, with the latency and the method of the slowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlowSummary {
    pub(crate) calls: u64,
    pub(crate) longest: Duration,
    pub(crate) method: Rpc,
}

impl SlowCalls {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, since: Mutex::new(None) }
    }

    /// The latency above which a request is slow.
    pub(crate) fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the summary of the current interval and starts the next one.
    pub(crate) fn take(&self) -> Option<SlowSummary> {
        self.since.lock().take()
    }

    /// Records a completed call if it was slow, whether or not it succeeded.
    pub(crate) fn ended(&self, method: Rpc, took: Duration) {
        if self.limit.is_zero() || took <= self.limit {
            return;
        }
        let mut since = self.since.lock();
        let calls = since.map_or(0, |slow| slow.calls) + 1;
        let longest =
            since.filter(|slow| slow.longest >= took).unwrap_or(SlowSummary { calls, longest: took, method });
        *since = Some(SlowSummary { calls, ..longest });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use kv_types::seams::Clock;
    use server_runtime::Metrics;
    use tonic::Status;

    use super::*;
    use crate::metrics::ReplicaMetrics;

    /// A second passes between any two looks at it.
    #[derive(Default)]
    struct Seconds(AtomicU64);

    impl Clock for Seconds {
        fn now(&self) -> Duration {
            Duration::from_secs(self.0.fetch_add(1, Ordering::Relaxed))
        }
    }

    #[tokio::test]
    async fn every_call_that_is_measured_counts_however_it_ends() {
        let metrics = ReplicaMetrics::new(&Metrics::new("replica"), Duration::from_millis(300));
        let clock: Arc<dyn Clock> = Arc::new(Seconds::default());
        metrics.begin(&*clock, Rpc::Put).ended(Ok(())).unwrap();
        metrics.begin(&*clock, Rpc::Put).ended::<()>(Err(Status::deadline_exceeded(""))).unwrap_err();
        let slow = SlowSummary { calls: 2, longest: Duration::from_secs(1), method: Rpc::Put };
        assert_eq!(*metrics.slow.since.lock(), Some(slow));
    }

    #[test]
    fn many_slow_calls_are_one_line_with_the_longest() {
        let ms = Duration::from_millis;
        let calls = SlowCalls::new(ms(300));
        calls.ended(Rpc::Range, ms(300));
        assert_eq!(*calls.since.lock(), None);
        for (method, took) in [(Rpc::Put, 301), (Rpc::Txn, 900), (Rpc::Range, 400)] {
            calls.ended(method, ms(took));
        }
        assert_eq!(
            calls.since.lock().take(),
            Some(SlowSummary { calls: 3, longest: ms(900), method: Rpc::Txn })
        );
        let off = SlowCalls::new(Duration::ZERO);
        off.ended(Rpc::Put, ms(1_000_000));
        assert_eq!(*off.since.lock(), None);
    }
}
