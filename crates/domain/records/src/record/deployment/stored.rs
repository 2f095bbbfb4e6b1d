//! Converts a deployment to and from its stored form.
//!
//! The stored form is that of the first release with deployments: it has the goal and the phase as flags, and the fields
//! that were added since at its top level.

use std::collections::BTreeMap;

use kv_client::Extra;
use serde::{Deserialize, Serialize};

use super::phase::{Activity, CurrentJob, DeploymentEvent, Goal, NextJob, Phase, SavedState};
use super::policy::{DeploymentPolicy, LaterSettings};
use super::problem::HealthState;
use super::scaling::DeploymentScaling;
use super::{Deployment, DeploymentSavepoint, Generation, RESTORED, StartFrom};
use crate::names::JobId;
use crate::record::fields::is_default;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredDeployment {
    uid: String,
    policy: DeploymentPolicy,
    generations: Vec<Generation>,
    desired: u32,
    stable: Option<u32>,
    initial_savepoint: Option<String>,
    start: Option<(u32, StartFrom)>,
    state: StoredState,
    suspended: bool,
    /// True for a deletion by force.
    deleting: Option<bool>,
    finished: Option<u32>,
    sequence: u32,
    current: Option<StoredJob>,
    unconfirmed: Vec<JobId>,
    savepoints: Vec<DeploymentSavepoint>,
    failures: u32,
    retry_at_ms: u64,
    failure: Option<String>,
    obstacle: Option<String>,
    restored_at_ms: u64,
    maybe_stale: bool,
    #[serde(flatten)]
    later_settings: LaterSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    scaling: DeploymentScaling,
    #[serde(default, skip_serializing_if = "is_default")]
    next: Option<NextJob>,
    #[serde(default, skip_serializing_if = "is_default")]
    last_early_start: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    replaced_policy: Option<(u32, DeploymentPolicy)>,
    /// By the number of the generation.
    #[serde(default, skip_serializing_if = "is_default")]
    flink_lines: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    savepoint_failure: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    obstacle_since_ms: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    health: HealthState,
    #[serde(default, skip_serializing_if = "is_default")]
    events: Vec<DeploymentEvent>,
    #[serde(flatten)]
    extra: Extra,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StoredState {
    Empty,
    At {
        path: String,
        /// Unused, but release 0.6.0 cannot parse a record without it.
        #[serde(default)]
        probes: u32,
    },
    Missing(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StoredActivity {
    Waiting,
    Running,
    Restarting,
}

#[derive(Serialize, Deserialize)]
struct StoredJob {
    job: JobId,
    generation: u32,
    from: StoredState,
    admitted_at_ms: u64,
    activity: StoredActivity,
    activity_since_ms: u64,
    healthy: bool,
    stopping: bool,
    failed_stops: u32,
    last_result: u32,
    /// If it is erased, the next step sets it again.
    #[serde(default, skip_serializing_if = "is_default")]
    restoring: bool,
    #[serde(flatten)]
    extra: Extra,
}

impl From<StoredState> for SavedState {
    fn from(stored: StoredState) -> Self {
        match stored {
            StoredState::Empty => Self::Empty,
            StoredState::At { path, .. } => Self::At(path),
            StoredState::Missing(reason) => Self::Missing(reason),
        }
    }
}

impl From<SavedState> for StoredState {
    fn from(state: SavedState) -> Self {
        match state {
            SavedState::Empty => Self::Empty,
            SavedState::At(path) => Self::At { path, probes: 0 },
            SavedState::Missing(reason) => Self::Missing(reason),
        }
    }
}

impl StoredJob {
    fn into_current(self, maybe_stale: bool) -> CurrentJob {
        let was_healthy = self.healthy;
        CurrentJob {
            job: self.job,
            generation: self.generation,
            phase: match (maybe_stale, self.stopping) {
                (true, _) => Phase::Confirming { was_healthy },
                (false, true) => Phase::Stopping { was_healthy },
                (false, false) => Phase::active(was_healthy),
            },
            from: self.from.into(),
            admitted_at_ms: self.admitted_at_ms,
            activity: match self.activity {
                StoredActivity::Waiting if self.restoring => Activity::Restoring,
                StoredActivity::Waiting => Activity::Waiting,
                StoredActivity::Running => Activity::Running,
                StoredActivity::Restarting => Activity::Restarting,
            },
            activity_since_ms: self.activity_since_ms,
            failed_stops: self.failed_stops,
            last_result: self.last_result,
            extra: self.extra,
        }
    }
}

impl From<CurrentJob> for StoredJob {
    fn from(current: CurrentJob) -> Self {
        Self {
            job: current.job,
            generation: current.generation,
            from: current.from.into(),
            admitted_at_ms: current.admitted_at_ms,
            activity: match current.activity {
                Activity::Waiting | Activity::Restoring => StoredActivity::Waiting,
                Activity::Running => StoredActivity::Running,
                Activity::Restarting => StoredActivity::Restarting,
            },
            activity_since_ms: current.activity_since_ms,
            healthy: current.phase.is_healthy(),
            stopping: current.phase.is_stopping(),
            failed_stops: current.failed_stops,
            last_result: current.last_result,
            restoring: current.activity == Activity::Restoring,
            extra: current.extra,
        }
    }
}

impl From<StoredDeployment> for Deployment {
    fn from(mut stored: StoredDeployment) -> Self {
        for generation in &mut stored.generations {
            generation.flink_line = stored.flink_lines.remove(&generation.number.to_string());
        }
        Self {
            uid: stored.uid,
            policy: stored.later_settings.apply_to(stored.policy),
            replaced_policy: stored.replaced_policy,
            generations: stored.generations,
            desired: stored.desired,
            stable: stored.stable,
            initial_savepoint: stored.initial_savepoint,
            start: stored.start,
            state: match stored.current {
                None if stored.maybe_stale => SavedState::Missing(RESTORED.to_owned()),
                _ => stored.state.into(),
            },
            goal: match stored.deleting {
                Some(true) => Goal::ForceDelete,
                Some(false) => Goal::Delete,
                None if stored.suspended => Goal::Suspend,
                None => Goal::Run,
            },
            finished: stored.finished,
            sequence: stored.sequence,
            current: stored.current.map(|job| job.into_current(stored.maybe_stale)),
            next: stored.next,
            last_early_start: stored.last_early_start,
            unconfirmed: stored.unconfirmed,
            savepoints: stored.savepoints,
            failures: stored.failures,
            retry_at_ms: stored.retry_at_ms,
            failure: stored.failure,
            savepoint_failure: stored.savepoint_failure,
            obstacle: stored.obstacle,
            obstacle_since_ms: stored.obstacle_since_ms,
            restored_at_ms: stored.restored_at_ms,
            health: stored.health,
            scaling: stored.scaling,
            events: stored.events,
            extra: stored.extra,
        }
        .migrated()
    }
}

impl From<Deployment> for StoredDeployment {
    fn from(record: Deployment) -> Self {
        let line =
            |generation: &Generation| Some((generation.number.to_string(), generation.flink_line.clone()?));
        Self {
            uid: record.uid,
            later_settings: LaterSettings::of(record.policy.clone()),
            scaling: record.scaling,
            policy: record.policy,
            replaced_policy: record.replaced_policy,
            flink_lines: record.generations.iter().filter_map(line).collect(),
            generations: record.generations,
            desired: record.desired,
            stable: record.stable,
            initial_savepoint: record.initial_savepoint,
            start: record.start,
            state: record.state.into(),
            suspended: record.goal == Goal::Suspend,
            deleting: record.goal.is_deletion().then_some(record.goal == Goal::ForceDelete),
            finished: record.finished,
            sequence: record.sequence,
            maybe_stale: record.current.as_ref().is_some_and(|current| current.phase.is_confirming()),
            current: record.current.map(Into::into),
            next: record.next,
            last_early_start: record.last_early_start,
            unconfirmed: record.unconfirmed,
            savepoints: record.savepoints,
            failures: record.failures,
            retry_at_ms: record.retry_at_ms,
            failure: record.failure,
            savepoint_failure: record.savepoint_failure,
            obstacle: record.obstacle,
            obstacle_since_ms: record.obstacle_since_ms,
            restored_at_ms: record.restored_at_ms,
            health: record.health,
            events: record.events,
            extra: record.extra,
        }
    }
}
