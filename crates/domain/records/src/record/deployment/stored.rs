//! Converts the parts of a deployment whose stored shape is that of the first release with deployments.
//!
//! That shape has the goal and the phase as flags, and some fields of nested values at its top level. A new field needs
//! nothing here.

use std::collections::BTreeMap;
use std::mem;

use kv_client::Extra;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::phase::{Activity, Goal, Phase, SavedState};
use super::{Deployment, Generation, RESTORED};
use crate::stored::{UnknownFields, is_default};

/// The fields at the top level of the record that belong to nested values.
#[derive(Serialize, Deserialize)]
struct Displaced {
    /// True in the phase `Confirming`.
    maybe_stale: bool,
    /// By the number of the generation.
    #[serde(default, skip_serializing_if = "is_default")]
    flink_lines: BTreeMap<String, String>,
    /// When reading, the fields that remain for the deployment's `extra`.
    #[serde(flatten)]
    rest: Extra,
}

// `Deployment::serialize` and `Deployment::deserialize` below are the inherent functions that `#[serde(remote = "Self")]`
// derives.
#[derive(Serialize)]
struct StoredDeployment<'a> {
    #[serde(flatten, serialize_with = "Deployment::serialize")]
    record: &'a Deployment,
    #[serde(flatten)]
    displaced: Displaced,
}

impl Serialize for Deployment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let line =
            |generation: &Generation| Some((generation.number.to_string(), generation.flink_line.clone()?));
        let displaced = Displaced {
            maybe_stale: self.current.as_ref().is_some_and(|current| current.phase.is_confirming()),
            flink_lines: self.generations.iter().filter_map(line).collect(),
            rest: Extra::new(),
        };
        StoredDeployment { record: self, displaced }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Deployment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut record = Deployment::deserialize(deserializer)?;
        let Displaced { maybe_stale, mut flink_lines, rest } =
            Displaced::deserialize(mem::take(&mut record.extra)).map_err(D::Error::custom)?;
        record.extra = rest;
        record.take_policy_copy().map_err(D::Error::custom)?;
        for generation in &mut record.generations {
            generation.flink_line = flink_lines.remove(&generation.number.to_string());
        }
        if maybe_stale {
            match &mut record.current {
                Some(current) => {
                    current.phase = Phase::Confirming { was_healthy: current.phase.is_healthy() }
                }
                None => record.state = SavedState::Missing(RESTORED.to_owned()),
            }
        }
        Ok(record.migrated())
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredGoal {
    suspended: bool,
    /// True for a deletion by force.
    deleting: Option<bool>,
}

impl From<StoredGoal> for Goal {
    fn from(stored: StoredGoal) -> Self {
        match stored.deleting {
            Some(true) => Self::ForceDelete,
            Some(false) => Self::Delete,
            None if stored.suspended => Self::Suspend,
            None => Self::Run,
        }
    }
}

impl From<Goal> for StoredGoal {
    fn from(goal: Goal) -> Self {
        let deleting = goal.is_deletion().then_some(goal == Goal::ForceDelete);
        Self { suspended: goal == Goal::Suspend, deleting }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredPhase {
    healthy: bool,
    stopping: bool,
}

impl From<StoredPhase> for Phase {
    fn from(StoredPhase { healthy, stopping }: StoredPhase) -> Self {
        if stopping { Self::Stopping { was_healthy: healthy } } else { Self::active(healthy) }
    }
}

impl From<Phase> for StoredPhase {
    fn from(phase: Phase) -> Self {
        Self { healthy: phase.is_healthy(), stopping: phase.is_stopping() }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredActivity {
    activity: ActivityName,
    /// If it is erased, the next step sets it again.
    #[serde(default, skip_serializing_if = "is_default")]
    restoring: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ActivityName {
    Waiting,
    Running,
    Restarting,
}

impl From<StoredActivity> for Activity {
    fn from(stored: StoredActivity) -> Self {
        match stored.activity {
            ActivityName::Waiting if stored.restoring => Self::Restoring,
            ActivityName::Waiting => Self::Waiting,
            ActivityName::Running => Self::Running,
            ActivityName::Restarting => Self::Restarting,
        }
    }
}

impl From<Activity> for StoredActivity {
    fn from(activity: Activity) -> Self {
        let name = match activity {
            Activity::Waiting | Activity::Restoring => ActivityName::Waiting,
            Activity::Running => ActivityName::Running,
            Activity::Restarting => ActivityName::Restarting,
        };
        Self { activity: name, restoring: activity == Activity::Restoring }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StoredState {
    Empty,
    At {
        path: String,
        #[serde(flatten)]
        extra: UnknownFields,
    },
    Missing(String),
}

impl From<StoredState> for SavedState {
    fn from(stored: StoredState) -> Self {
        match stored {
            StoredState::Empty => Self::Empty,
            StoredState::At { path, extra } => Self::At { path, extra },
            StoredState::Missing(reason) => Self::Missing(reason),
        }
    }
}

impl From<SavedState> for StoredState {
    fn from(state: SavedState) -> Self {
        match state {
            SavedState::Empty => Self::Empty,
            SavedState::At { path, extra } => Self::At { path, extra },
            SavedState::Missing(reason) => Self::Missing(reason),
        }
    }
}
