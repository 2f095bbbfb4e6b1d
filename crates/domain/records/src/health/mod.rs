//! Judges the health of a cluster, for `metactl cluster status` and other status pages.
//!
//! The caller collects what the records do not show into [`Observed`], and [`assess`] returns the verdict with its
//! reasons. The function is pure.

mod observed;
mod odd_hosts;
mod overload;
mod quorum;
mod reasons;
mod settings;

use serde::Serialize;

pub use self::observed::{Alarm, EVICTIONS, FLINK_PROBE, Observed, Replica, WITNESS_PROBE};
pub use self::odd_hosts::odd_hosts;
pub use self::overload::overloaded;
pub use self::quorum::Quorum;
pub use self::reasons::of_clocks;
use crate::keys::{FrozenKey, NodeSeenKey};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The most reasons of one kind that are listed. One further reason counts the rest.
pub const MAX_REASONS_PER_KIND: usize = 10;

/// The health of a cluster in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
pub enum ClusterVerdict {
    /// Nothing needs attention.
    Healthy,
    /// The store serves requests, but something needs attention.
    Degraded,
    /// Fewer than a majority of the voting members respond.
    NoQuorum,
    /// A majority responds, but the store serves no linearizable read.
    Unavailable,
}

impl ClusterVerdict {
    /// Returns `healthy`, `degraded`, `no quorum` or `unavailable`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::NoQuorum => "no quorum",
            Self::Unavailable => "unavailable",
        }
    }
}

impl From<ClusterVerdict> for &'static str {
    fn from(verdict: ClusterVerdict) -> Self {
        verdict.as_str()
    }
}

/// What a [`Reason`] is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReasonKind {
    /// Not every voting member responds, or the store serves no read.
    Quorum,
    /// A member of the store does not respond.
    ReplicaDown,
    /// The store has raised an alarm.
    Alarm,
    /// The cluster was restored from a snapshot, and is not unfrozen yet.
    Frozen,
    /// A dispatcher or a node left without a clean stop.
    NodeLost,
    /// Dispatchers are registered, but no node is.
    #[serde(rename = "no-server-node")]
    NoLiveNode,
    /// No live node has an intact copy of a package.
    PackageLost,
    /// Nodes cannot reach their Flink cluster.
    FlinkUnreachable,
    /// A member of the store responds, but cannot serve or catch up.
    ReplicaNotServing,
    /// A replica has damaged keys or values on disk, and has not repaired them.
    DiskDamage,
    /// A node's work directory can take no more files.
    NodeDiskFull,
    /// A reconciler of a dispatcher or a node keeps failing.
    ReconcilerFailing,
    /// A replica that the cluster has replaced or removed has tried to connect.
    ReplacedHost,
    /// The clock of a replica, a dispatcher or a node differs from that of most hosts.
    WrongClock,
    /// A process is too old, a node cannot start Java or Flink or has an old plugin, or a dispatcher reaches no node.
    HostFault,
    /// A process has another value than the others for a setting that acts on the whole cluster.
    SettingDiffers,
    /// A replica or a dispatcher keeps rejecting requests for lack of capacity.
    Overloaded,
    /// Dispatchers or nodes are running, but the store has no record of any.
    NotRegistered,
}

/// One cause of a verdict other than healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reason {
    /// What it is about.
    pub kind: ReasonKind,
    /// The name of the replica, node or package, or the address of the Flink cluster.
    pub subject: Option<String>,
    /// The problem and, where there is one, its remedy.
    pub text: String,
}

/// A verdict and its reasons, those of the store first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterHealth {
    /// The verdict.
    pub verdict: ClusterVerdict,
    /// Empty exactly if the verdict is healthy.
    pub reasons: Vec<Reason>,
}

/// Selects the records that [`assess`] reads. It does not grow with the number of waiting runs.
pub fn scope() -> Scope {
    Scope::packages_without_pins().and_all::<NodeSeenKey>().and_all::<FrozenKey>()
}

/// Judges a cluster. `view` is the result of a linearizable read of [`scope`], or `None` if the store did not serve it.
pub fn assess(observed: &Observed, view: Option<&View>) -> Result<ClusterHealth, Rejection> {
    let quorum = Quorum::of(&observed.replicas, view.is_some());
    let mut reasons = reasons::of_store(observed, quorum);
    reasons.extend(overloaded(observed, view)?);
    reasons.extend(of_clocks(&observed.clocks));
    if let Some(view) = view {
        reasons.extend(reasons::of_nodes(observed, view)?);
        reasons.extend(odd_hosts(observed, view)?);
        reasons.extend(reasons::of_reconcilers(observed, view));
        reasons.extend(reasons::of_packages(view)?);
        reasons.extend(reasons::of_flink(observed, view)?);
    }
    let verdict = match quorum.verdict() {
        ClusterVerdict::Healthy if !reasons.is_empty() => ClusterVerdict::Degraded,
        verdict => verdict,
    };
    Ok(ClusterHealth { verdict, reasons })
}
