//! Records a replica's metrics as events happen. `http::scrape` reads the gauges at scrape time.
//!
//! `docs/reference/metrics.md` lists names, meanings and units.

pub(crate) mod counters;
pub(crate) mod slow_calls;
pub(crate) mod traffic;

use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::Clock;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use server_runtime::Metrics;
use tonic::Status;

use self::slow_calls::SlowCalls;

/// The threshold of etcd's alert on slow requests. Without a bucket that ends here, Prometheus would interpolate a
/// 99th percentile of 80 ms to 190 ms.
const SLOW_ALERT_SECONDS: f64 = 0.15;

/// Declares [`Rpc`] with the list of its variants.
macro_rules! rpcs {
    ($($method:ident),*) => {
        /// A method of the client protocol.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
        pub(crate) enum Rpc { $($method),* }

        const RPCS: &[Rpc] = &[$(Rpc::$method),*];
    };
}

rpcs! {
    Range, RangeStream, Put, DeleteRange, Txn, Compact,
    LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases,
    MemberList, MemberAdd, MemberRemove, MemberUpdate, MemberPromote,
    Status, Alarm, HashKv, MoveLeader, Snapshot
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Method {
    method: Rpc,
}

/// The metrics that handlers and tasks update directly. Clones share their values.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaMetrics {
    calls: Arc<[Call]>,
    pub(crate) leases_expired: Counter,
    pub(crate) compactions: Counter,
    pub(crate) slow: Arc<SlowCalls>,
}

#[derive(Debug)]
struct Call {
    seconds: Histogram,
    failed: Counter,
}

impl ReplicaMetrics {
    /// Registers the metrics. Calls that take longer than `slow` are logged.
    pub(crate) fn new(metrics: &Metrics, slow: Duration) -> Self {
        // Buckets from 50 us to 3 s, each 2.5 times the previous one, and one that ends at the alert's threshold.
        let family = || {
            let mut bounds: Vec<_> =
                exponential_buckets(0.000_05, 2.5, 13).chain([SLOW_ALERT_SECONDS]).collect();
            bounds.sort_by(f64::total_cmp);
            Histogram::new(bounds)
        };
        let seconds = Family::<Method, Histogram, fn() -> Histogram>::new_with_constructor(family);
        let failed = Family::<Method, Counter>::default();
        let calls = RPCS.iter().map(|&method| Call {
            seconds: seconds.get_or_create(&Method { method }).clone(),
            failed: failed.get_or_create(&Method { method }).clone(),
        });
        let this = Self {
            calls: calls.collect(),
            leases_expired: Counter::default(),
            compactions: Counter::default(),
            slow: Arc::new(SlowCalls::new(slow)),
        };
        metrics.with(|registry| {
            registry.register("metastore_rpc_seconds", "Latency of successful client requests", seconds);
            registry.register("metastore_rpc_failed", "Client requests that returned an error", failed);
            let help = "Leases that this replica expired as the leader";
            registry.register("metastore_leases_expired", help, this.leases_expired.clone());
            let help = "Automatic compactions that this replica committed as the leader";
            registry.register("metastore_auto_compactions", help, this.compactions.clone());
        });
        this
    }

    /// Starts timing a call.
    pub(crate) fn begin<'a>(&'a self, clock: &'a dyn Clock, rpc: Rpc) -> CallTimer<'a> {
        CallTimer { metrics: self, clock, rpc, start: clock.now() }
    }

    /// Returns the latency histogram of a gRPC method, if it has one.
    pub(crate) fn seconds_of(&self, method: &str) -> Option<&Histogram> {
        let index = RPCS.iter().position(|rpc| format!("{rpc:?}").eq_ignore_ascii_case(method))?;
        Some(&self.calls[index].seconds)
    }
}

/// A call that is being timed. If the client cancels the call, nothing is recorded.
pub(crate) struct CallTimer<'a> {
    metrics: &'a ReplicaMetrics,
    clock: &'a dyn Clock,
    rpc: Rpc,
    start: Duration,
}

impl CallTimer<'_> {
    /// Records the call's latency or failure, and passes its result through.
    pub(crate) fn ended<T>(self, result: Result<T, Status>) -> Result<T, Status> {
        let took = self.clock.now().saturating_sub(self.start);
        self.metrics.slow.ended(self.rpc, took);
        let counted = &self.metrics.calls[self.rpc as usize];
        match &result {
            Ok(_) => counted.seconds.observe(took.as_secs_f64()),
            Err(_) => drop(counted.failed.inc()),
        }
        result
    }
}
