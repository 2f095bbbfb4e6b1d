//! Defines where a deployment is going, and which phase its job is in.

use kv_client::Extra;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::stored::{StoredActivity, StoredGoal, StoredPhase, StoredState};
use crate::names::JobId;
use crate::stored::UnknownFields;

/// What the user wants of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredGoal", into = "StoredGoal")]
pub(crate) enum Goal {
    /// A job of the desired generation runs.
    Run,
    /// No job runs.
    Suspend,
    /// The job stops as for an upgrade, and then the record is deleted.
    Delete,
    /// The same, without a savepoint.
    ForceDelete,
}

impl Goal {
    pub(crate) fn is_deletion(self) -> bool {
        matches!(self, Self::Delete | Self::ForceDelete)
    }
}

/// The phase of a deployment's job. [`crate::deployments`] shows the transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPhase", into = "StoredPhase")]
pub(crate) enum Phase {
    /// It is admitted or rescaled, and has yet to prove that its generation works.
    Starting,
    /// It has done so.
    Running,
    /// The store was restored from a backup, and Flink has yet to show that the job still runs.
    Confirming { was_healthy: bool },
    /// The deployment has asked for its end.
    Stopping { was_healthy: bool },
}

impl Phase {
    /// Returns the phase of a job that nothing else is asked of.
    pub(crate) fn active(is_healthy: bool) -> Self {
        if is_healthy { Self::Running } else { Self::Starting }
    }

    /// Returns the phase after the deployment has asked for the job's end.
    pub(crate) fn stopping(self) -> Self {
        Self::Stopping { was_healthy: self.is_healthy() }
    }

    pub(crate) fn is_healthy(self) -> bool {
        match self {
            Self::Starting => false,
            Self::Running => true,
            Self::Confirming { was_healthy } | Self::Stopping { was_healthy } => was_healthy,
        }
    }

    pub(crate) fn is_stopping(self) -> bool {
        matches!(self, Self::Stopping { .. })
    }

    pub(crate) fn is_confirming(self) -> bool {
        matches!(self, Self::Confirming { .. })
    }
}

/// How a live job is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredActivity", into = "StoredActivity")]
pub(crate) enum Activity {
    Waiting,
    /// Its tasks are loading their state.
    Restoring,
    Running,
    Restarting,
}

/// The state that a job starts from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredState", into = "StoredState")]
pub(crate) enum SavedState {
    Empty,
    /// The savepoint or checkpoint with this path.
    At {
        path: String,
        extra: UnknownFields,
    },
    /// There is state, but it cannot be restored, for this reason.
    Missing(String),
}

impl SavedState {
    pub(crate) fn at(path: String) -> Self {
        Self::At { path, extra: UnknownFields::NONE }
    }
}

/// A deployment's job, from its admission until the deployment has recorded its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CurrentJob {
    pub job: JobId,
    pub generation: u32,
    #[serde(flatten)]
    pub phase: Phase,
    pub from: SavedState,
    pub admitted_at_ms: u64,
    #[serde(flatten)]
    pub activity: Activity,
    pub activity_since_ms: u64,
    /// The stops with a savepoint that have failed in a row.
    pub failed_stops: u32,
    /// The number of the job's last request whose result the deployment has recorded.
    pub last_result: u32,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The job that is to follow the current one, and whose processes already run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NextJob {
    pub job: JobId,
    pub generation: u32,
    pub admitted_at_ms: u64,
    /// True once the deployment's events have the job's warnings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_warned: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Something that a deployment has done or observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct DeploymentEvent {
    /// Counts the deployment's events, from 1.
    pub number: u64,
    /// When it happened, in milliseconds since the Unix epoch.
    pub at: u64,
    /// True if something went wrong.
    pub is_warning: bool,
    /// What happened, in one line.
    pub text: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}
