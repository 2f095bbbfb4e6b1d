//! Defines `/run-deployment/<name>`: a job that is kept running through upgrades and failures, with its state.

use std::collections::BTreeSet;
use std::time::Duration;

use meta_client::Extra;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::fields::fields;
use super::{PinnedRuns, RunTemplate, TimeLimit};
use crate::names::{JobId, UnitId};

/// How the state of a Flink job passes from one generation to the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UpgradeMode {
    /// The job is stopped with a savepoint.
    #[default]
    Savepoint,
    /// The job is cancelled, and the next one starts from its latest checkpoint.
    LastState,
    /// The job is cancelled, and every job starts empty.
    Stateless,
}

/// How a deployment upgrades its job and takes savepoints. A change of these settings restarts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
#[non_exhaustive]
pub struct DeploymentPolicy {
    /// How the state passes to the next generation. A job of engine process has none.
    pub upgrade_mode: UpgradeMode,
    /// The time that a generation has to become healthy, besides two checkpoint intervals. The default is 5m.
    pub health_timeout: TimeLimit,
    /// How long a job without checkpointing must run to be healthy. The default is 10s.
    pub healthy_after: TimeLimit,
    /// The interval between periodic savepoints. By default there are none.
    pub savepoint_interval: Option<TimeLimit>,
    /// How many of its own savepoints the deployment keeps, from 1 to 40. By default it deletes none.
    pub savepoint_keep: Option<u32>,
    /// The directory for savepoints. The default is that of the Flink cluster.
    pub savepoint_dir: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Default for DeploymentPolicy {
    fn default() -> Self {
        Self {
            upgrade_mode: UpgradeMode::default(),
            health_timeout: Duration::from_secs(300).into(),
            healthy_after: Duration::from_secs(10).into(),
            savepoint_interval: None,
            savepoint_keep: None,
            savepoint_dir: None,
            extra: Extra::new(),
        }
    }
}

/// Whether a generation has proved to work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Verdict {
    /// That is not known yet.
    Pending,
    /// One of its jobs has completed a checkpoint, or has run for long enough.
    Healthy,
    /// It did not get there, for this reason.
    Failed(String),
}

/// One version of a deployment's job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Generation {
    /// Counts the deployment's generations, from 1.
    pub number: u32,
    /// What its jobs run.
    pub run: RunTemplate,
    /// The user on whose behalf they run.
    pub user: Option<String>,
    /// True if that user is not an admin.
    pub(crate) restricted: bool,
    /// What created it, as a message for users.
    pub cause: String,
    /// The idempotency key of the request that created it.
    pub(crate) request: Option<String>,
    /// When it was created.
    pub created_at_ms: u64,
    /// Whether it works.
    pub verdict: Verdict,
    /// Its latest job.
    pub job: Option<JobId>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

/// Where a user tells a deployment to take its state from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StartFrom {
    /// Nowhere: the job starts empty.
    Empty,
    /// The savepoint or retained checkpoint with this path.
    Savepoint(String),
    /// The job with this id on the Flink cluster, which keeps running.
    Adopt(JobId),
}

/// The state that a job starts from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SavedState {
    Empty,
    /// A savepoint or checkpoint. `probes` counts the checkpoints from this one on that Flink has not found.
    At {
        path: String,
        probes: u32,
    },
    /// There is state, but it cannot be restored, for this reason.
    Missing(String),
}

/// How a live job is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Activity {
    Waiting,
    Running,
    Restarting,
}

/// A deployment's job, from its admission until the deployment has recorded its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CurrentJob {
    pub job: JobId,
    pub generation: u32,
    pub from: SavedState,
    pub admitted_at_ms: u64,
    pub activity: Activity,
    pub activity_since_ms: u64,
    pub healthy: bool,
    /// True if the deployment has asked for its end.
    pub stopping: bool,
    /// The stops with a savepoint that have failed in a row.
    pub failed_stops: u32,
    /// The number of the job's last request whose result the deployment has recorded.
    pub last_result: u32,
}

/// A savepoint of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DeploymentSavepoint {
    /// The savepoint's path.
    pub path: String,
    /// The generation whose job it is of.
    pub generation: u32,
    /// When it was requested, in milliseconds since the Unix epoch.
    pub taken_at: u64,
    /// True if a user requested it. The deployment never deletes such a savepoint.
    pub manual: bool,
    /// When its deletion last failed, in milliseconds since the Unix epoch.
    pub disposal_failed_at: Option<u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

/// A job that is kept running. [`crate::deployments`] describes its life cycle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deployment {
    /// 16 random hexadecimal digits, with which the ids of its jobs end.
    pub(crate) uid: String,
    /// Its settings.
    pub policy: DeploymentPolicy,
    /// The recent generations, oldest first. It always has the desired, the stable and the current one.
    pub generations: Vec<Generation>,
    /// The generation that is to run.
    pub desired: u32,
    /// The last generation that was healthy.
    pub stable: Option<u32>,
    /// The `savepointPath` of its run, which applies until a generation is healthy.
    pub(crate) initial_savepoint: Option<String>,
    /// Replaces `state` from this generation on, until one of those is healthy or is rolled back.
    pub(crate) start: Option<(u32, StartFrom)>,
    /// The state that the last job left, or that the current one started from.
    pub(crate) state: SavedState,
    /// True if no job is to run.
    pub(crate) suspended: bool,
    /// Set if the record is deleted once no job runs, and true if that job gets no savepoint.
    pub(crate) deleting: Option<bool>,
    /// The generation whose job has reached the end of its input.
    pub(crate) finished: Option<u32>,
    /// The number of its jobs so far.
    pub(crate) sequence: u32,
    pub(crate) current: Option<CurrentJob>,
    /// The last jobs whose end Flink has not confirmed.
    pub(crate) unconfirmed: Vec<JobId>,
    /// Its recent savepoints, oldest first.
    pub savepoints: Vec<DeploymentSavepoint>,
    /// The failures of its jobs in a row.
    pub failures: u32,
    /// The end of the delay before the next start or stop.
    pub(crate) retry_at_ms: u64,
    /// The last failure since the last change or the last healthy job.
    pub failure: Option<String>,
    /// What keeps the desired generation from starting.
    pub(crate) obstacle: Option<String>,
    /// When the store was last restored from a snapshot.
    pub(crate) restored_at_ms: u64,
    /// True until Flink has shown that the restored record is current.
    pub(crate) maybe_stale: bool,
    /// The creator, and fields of newer writers.
    #[serde(flatten)]
    pub extra: Extra,
}

fields!(Deployment with Creator {});

impl Deployment {
    /// Returns a generation, if the deployment still has it.
    pub fn generation(&self, number: u32) -> Option<&Generation> {
        self.generations.iter().find(|generation| generation.number == number)
    }

    /// Returns the id of its job, until it has recorded that job's end.
    pub fn job(&self) -> Option<&JobId> {
        self.current.as_ref().map(|current| &current.job)
    }

    /// Returns the job id under which it pins its packages. No job has this id.
    pub fn pin_holder(&self) -> JobId {
        JobId::from_random(self.uid_bits().into())
    }

    /// Returns the runs of its generations.
    pub fn pinned_runs(&self) -> PinnedRuns<'_> {
        PinnedRuns { holder: self.pin_holder(), runs: self.generations.iter().map(|it| &it.run).collect() }
    }

    pub(crate) fn uid_bits(&self) -> u64 {
        u64::from_str_radix(&self.uid, 16).unwrap_or(0)
    }

    /// Returns the packages of all its generations.
    pub(crate) fn pinned(&self) -> BTreeSet<UnitId> {
        self.generations.iter().flat_map(|it| it.run.packages()).map(|it| it.unit.clone()).collect()
    }

    pub(crate) fn is_on_flink(&self) -> bool {
        self.generations.iter().any(|generation| !generation.run.spec.engine.is_process())
    }

    pub(crate) fn is_stateful(&self) -> bool {
        self.is_on_flink() && self.policy.upgrade_mode != UpgradeMode::Stateless
    }
}

/// Ties a job to its deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Membership {
    /// The deployment's name.
    pub deployment: String,
    /// True if the job was started elsewhere, and must not be submitted.
    pub adopted: bool,
    /// Earlier jobs of the deployment whose end Flink has not confirmed.
    pub unconfirmed: Vec<JobId>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}
