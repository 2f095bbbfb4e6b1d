//! Defines the input of a health assessment that comes from running processes instead of from the records.

use std::collections::{BTreeMap, BTreeSet};

use cluster_clock::Agreement;
use syntax::size;

use crate::record::Settings;

/// The row of `GET /reconcilers` in which a node reports whether its Flink cluster responds.
pub const FLINK_PROBE: &str = "flink-probe";
/// The row in which a node reports whether the dispatchers respond to its requests for promises.
pub const WITNESS_PROBE: &str = "witness-probe";
/// The row in which a dispatcher reports the jobs of lost nodes that it cannot evict.
pub const EVICTIONS: &str = "evictions";

/// What the replicas and the nodes report.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// Every member of the store.
    pub replicas: Vec<Replica>,
    /// The active alarms, each with the name of the replica that raised it.
    pub alarms: Vec<(Alarm, String)>,
    /// Why the alarms are unknown.
    pub alarms_error: Option<String>,
    /// Why a node cannot reach its Flink cluster, by node name.
    pub flink_errors: BTreeMap<String, String>,
    /// The last error of each reconciler, by the names of its process and of the reconciler.
    pub reconciler_errors: BTreeMap<(String, String), String>,
    /// The replaced replicas that any member has heard from, as `NAME on HOST`.
    pub replaced_hosts: BTreeSet<String>,
    /// The clocks that differ from the cluster's time.
    pub clocks: Agreement,
}

/// One member of the store.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The member's name.
    pub name: String,
    /// False for a learner.
    pub is_voter: bool,
    /// The version of its binary. Empty if it has not responded.
    pub version: String,
    /// Why the member is considered down, or `None` if it responds.
    pub error: Option<String>,
    /// Why a member that responds cannot serve or catch up.
    pub problem: Option<String>,
    /// The damage on its disk that it has not repaired.
    pub damage: Option<String>,
    /// Its values of the config keys that act on the whole cluster.
    pub settings: Settings,
    /// The kinds of requests that it is rejecting, while it is overloaded.
    pub rejected_work: Option<String>,
}

impl Replica {
    /// Describes a member.
    pub fn new(name: impl Into<String>, is_voter: bool, error: Option<String>) -> Self {
        Self {
            name: name.into(),
            is_voter,
            version: String::new(),
            error,
            problem: None,
            damage: None,
            settings: Settings::default(),
            rejected_work: None,
        }
    }

    /// Sets [`Replica::version`].
    #[must_use]
    pub fn with_version(self, version: &str) -> Self {
        Self { version: version.to_owned(), ..self }
    }

    /// Sets [`Replica::problem`].
    #[must_use]
    pub fn with_problem(self, problem: Option<String>) -> Self {
        Self { problem, ..self }
    }

    /// Sets [`Replica::damage`].
    #[must_use]
    pub fn with_damage(self, damage: Option<String>) -> Self {
        Self { damage, ..self }
    }

    /// Sets the kinds of requests that it is rejecting.
    #[must_use]
    pub fn with_rejected_work(self, rejected_work: Option<String>) -> Self {
        Self { rejected_work, ..self }
    }

    /// Sets the settings from the member's status. The `quota` is a field of its own there, in which 0 stands for none.
    #[must_use]
    pub fn with_settings(self, mut settings: Settings, quota: u64) -> Self {
        if quota > 0 {
            settings.values.insert("quota".to_owned(), size::format(quota));
        }
        Self { settings, ..self }
    }

    /// Describes its unrepaired damage in a sentence, if it has any.
    pub fn describe_damage(&self) -> Option<String> {
        Some(format!("replica {} has damaged records on disk: {}", self.name, self.damage.as_ref()?))
    }
}

/// An alarm of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarm {
    /// A disk is full, or the quota is reached.
    NoSpace,
    /// The replicas' states differ, and no majority agrees.
    Corrupt,
    /// An alarm that only a later release knows.
    Unknown,
}

impl Alarm {
    /// Describes the alarm's effect and its remedy.
    pub fn describe(self, replica: &str) -> String {
        let (name, meaning) = match self {
            Self::NoSpace => (
                "NOSPACE",
                "puts are rejected: free space on its disk, or delete keys if the quota is reached. If a node shares that \
                 disk, make sure that it runs, because it deletes the files of ended jobs, and kill the process of any \
                 job that still fills the disk",
            ),
            Self::Corrupt => (
                "CORRUPT",
                "reads and writes are rejected because the replicas' states differ and no majority agrees: see \
                 metactl alarm --help",
            ),
            Self::Unknown => ("UNKNOWN", "unknown alarm type: upgrade metactl"),
        };
        format!("alarm {name} of {replica}: {meaning}")
    }
}
