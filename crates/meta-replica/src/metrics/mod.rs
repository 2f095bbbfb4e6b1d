//! Records a replica's metrics as events happen. `http::scrape` reads the gauges at scrape time.
//!
//! `docs/reference/metrics.md` lists names, meanings and units.

pub(crate) mod counters;
pub(crate) mod slow_calls;
pub(crate) mod traffic;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use meta_types::seams::Clock;
use process_kit::Metrics;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tonic::Status;

use self::slow_calls::SlowCalls;

/// The threshold of etcd's alert on slow requests. Without a bucket that ends here, Prometheus would interpolate a
/// 99th percentile of 80 ms to 190 ms.
const SLOW_ALERT_SECONDS: f64 = 0.15;

/// A method of the client protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Rpc {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    Status,
    Alarm,
    HashKv,
    MoveLeader,
    Snapshot,
}

impl Rpc {
    const ALL: [Self; 21] = [
        Self::Range,
        Self::RangeStream,
        Self::Put,
        Self::DeleteRange,
        Self::Txn,
        Self::Compact,
        Self::LeaseGrant,
        Self::LeaseRevoke,
        Self::LeaseKeepAlive,
        Self::LeaseTimeToLive,
        Self::LeaseLeases,
        Self::MemberList,
        Self::MemberAdd,
        Self::MemberRemove,
        Self::MemberUpdate,
        Self::MemberPromote,
        Self::Status,
        Self::Alarm,
        Self::HashKv,
        Self::MoveLeader,
        Self::Snapshot,
    ];
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Method {
    method: MethodName,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct MethodName(Rpc);

impl EncodeLabelValue for MethodName {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        fmt::Write::write_fmt(encoder, format_args!("{:?}", self.0))
    }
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
        let method = |rpc: &Rpc| Method { method: MethodName(*rpc) };
        let calls = Rpc::ALL.iter().map(|rpc| Call {
            seconds: seconds.get_or_create(&method(rpc)).clone(),
            failed: failed.get_or_create(&method(rpc)).clone(),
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
            let expired = this.leases_expired.clone();
            registry.register(
                "metastore_leases_expired",
                "Leases that this replica expired as the leader",
                expired,
            );
            let compactions = this.compactions.clone();
            registry.register(
                "metastore_auto_compactions",
                "Automatic compactions that this replica committed as the leader",
                compactions,
            );
        });
        this
    }

    /// Starts timing a call.
    pub(crate) fn begin<'a>(&'a self, clock: &'a dyn Clock, rpc: Rpc) -> CallTimer<'a> {
        CallTimer { metrics: self, clock, rpc, start: clock.now() }
    }

    /// Returns the latency histogram of a gRPC method, if it has one.
    pub(crate) fn seconds_of(&self, method: &str) -> Option<&Histogram> {
        let index = Rpc::ALL.iter().position(|rpc| format!("{rpc:?}").eq_ignore_ascii_case(method))?;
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
