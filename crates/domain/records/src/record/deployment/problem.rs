//! Defines what is wrong with a deployment, and what its record keeps to judge that.

use std::collections::BTreeMap;

use kv_client::Extra;
use kv_types::Revision;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::restarts::RecentRestarts;
use crate::names::JobId;
use crate::stored::OpenEnum;

/// The longest cause that a record keeps.
const MAX_CAUSE_CHARS: usize = 400;

/// A way in which a deployment makes no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// Its job completes no checkpoints.
    StalledCheckpoints,
    /// Its job, or the job's tasks inside Flink, keep restarting.
    Restarts,
    /// It should have a running job, and has had none for too long.
    NotRunning,
    /// Its last periodic savepoint has failed.
    FailingSavepoints,
    /// Its sources fall further behind their input.
    GrowingLag,
    /// A problem that only a later release knows.
    #[serde(other)]
    Other,
}

impl ProblemKind {
    /// Returns the name that JSON and metrics use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::StalledCheckpoints => "stalled-checkpoints",
            Self::Restarts => "restarts",
            Self::NotRunning => "not-running",
            Self::FailingSavepoints => "failing-savepoints",
            Self::GrowingLag => "growing-lag",
            Self::Other => "other",
        }
    }

    /// Returns a message for users, such as `checkpoints are stalled`.
    pub fn summary(self) -> &'static str {
        match self {
            Self::StalledCheckpoints => "checkpoints are stalled",
            Self::Restarts => "the job keeps restarting",
            Self::NotRunning => "the job is not running",
            Self::FailingSavepoints => "savepoints are failing",
            Self::GrowingLag => "the lag is growing",
            Self::Other => "the job is unhealthy",
        }
    }
}

/// One reason why a deployment is unhealthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Problem {
    /// What is wrong.
    #[schema(value_type = ProblemKind)]
    pub kind: OpenEnum<ProblemKind>,
    /// When it began, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The root cause, in one line.
    pub cause: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Problem {
    /// Creates a problem. It keeps the start of the first line of `cause`, without control characters.
    pub fn new(kind: ProblemKind, since: u64, cause: &str) -> Self {
        let line = cause.trim().lines().next().unwrap_or_default().chars().take(MAX_CAUSE_CHARS);
        let cause = line.map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
        Self { kind: kind.into(), since, cause, extra: Extra::new() }
    }

    /// Describes it in one line: what is wrong, for how long, and why.
    pub fn describe(&self, now_ms: u64) -> String {
        let seconds = now_ms.saturating_sub(self.since) / 1000;
        let time = match seconds {
            0..120 => format!("{seconds}s"),
            120..7200 => format!("{}m", seconds / 60),
            7200..172_800 => format!("{}h", seconds / 3600),
            _ => format!("{}d", seconds / 86_400),
        };
        format!("{} (for {time}): {}", self.kind.summary(), self.cause)
    }
}

/// What a deployment's record keeps of its health.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthState {
    /// In the order of their kinds.
    pub problems: Vec<Problem>,
    /// Since when it has had no running job.
    pub down_since_ms: Option<u64>,
    /// How often its job was started again without a request. Restarts inside Flink do not count.
    pub restarts: u64,
    pub recent: RecentRestarts,
    /// The cause of the last of those restarts.
    pub restart_cause: String,
    /// The job and the number of the last attempt that was counted as a restart.
    pub counted_attempt: Option<(JobId, u32)>,
    /// For each process of the job, the epoch of the last attempt whose interruption has an event.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub interrupted_epochs: BTreeMap<String, Revision>,
    /// The stalled job of which an event says that it is not restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrestartable_job: Option<JobId>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}
