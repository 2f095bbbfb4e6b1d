//! Defines `/run-deployment/<name>`: a job that is kept running through upgrades and failures, with its state.

pub(super) mod phase;
pub(super) mod policy;
pub(super) mod problem;
pub(super) mod restarts;
pub(super) mod scaling;
mod stored;

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::phase::{CurrentJob, DeploymentEvent, Goal, NextJob, SavedState};
use self::policy::{DeploymentPolicy, UpgradeMode};
use self::problem::HealthState;
use self::scaling::DeploymentScaling;
use crate::names::{JobId, PackageId};
use crate::record::owned::{Ownership, impl_owned};
use crate::record::{PinnedRuns, RunTemplate, StatePolicy, TimeLimit, keep_last};
use crate::stored::{UnknownFields, is_default};

/// Why a deployment cannot trust its record after a restore.
pub(crate) const RESTORED: &str =
    "the store was restored from a backup, so there may be newer state than it records";

/// The events that a record keeps, and the longest text of one.
const MAX_EVENTS: usize = 20;
const MAX_EVENT_CHARS: usize = 400;

/// Whether a generation has proved to work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GenerationVerdict {
    /// That is not known yet.
    Pending,
    /// One of its jobs has completed a checkpoint, or has run for long enough.
    Healthy,
    /// It did not get there, for this reason.
    Failed(String),
}

/// One version of a deployment's job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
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
    pub verdict: GenerationVerdict,
    /// Its latest job.
    pub job: Option<JobId>,
    /// The line of Flink that its application runs on, once that is resolved. `stored` keeps it.
    #[serde(skip)]
    pub(crate) flink_line: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

impl Generation {
    /// Returns the line of Flink of an application: the one that its run states, or that was resolved for it.
    pub fn flink(&self) -> Option<&str> {
        self.run.options.flink_version.as_deref().or(self.flink_line.as_deref())
    }
}

/// Where a user tells a deployment to take its state from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StartFrom {
    /// Nowhere: the job starts empty.
    Empty,
    /// The savepoint or retained checkpoint with this path.
    Savepoint(String),
    /// The job with this id on the Flink cluster, which keeps running.
    Adopt(JobId),
}

/// A savepoint of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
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

/// By `steady_ms`, every job up to the sequence number `through` had ended, except `live`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobEnds {
    pub through: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<u32>,
    pub steady_ms: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// A job that is kept running. [`crate::deployments`] describes its life cycle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
// `stored` implements the traits on top of the derived functions.
#[serde(remote = "Self")]
pub struct Deployment {
    /// 16 random hexadecimal digits, with which the ids of its jobs end.
    pub(crate) uid: String,
    /// Its settings.
    pub policy: DeploymentPolicy,
    /// The settings before this generation, which return if it fails.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) replaced_policy: Option<(u32, DeploymentPolicy)>,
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
    #[serde(flatten)]
    pub(crate) goal: Goal,
    /// The generation whose job has reached the end of its input.
    pub(crate) finished: Option<u32>,
    /// The number of its jobs so far.
    pub(crate) sequence: u32,
    pub(crate) current: Option<CurrentJob>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) next: Option<NextJob>,
    /// The last generation that had a next job, or 0. Only one that was never placed is followed by a check.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) last_early_start: u32,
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
    /// Why its last periodic savepoint has failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) savepoint_failure: Option<String>,
    /// What keeps the desired generation from starting.
    pub(crate) obstacle: Option<String>,
    /// Since when something has, or 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) obstacle_since_ms: u64,
    /// When the store was last restored from a snapshot.
    pub(crate) restored_at_ms: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) health: HealthState,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) scaling: DeploymentScaling,
    /// Its recent events, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub events: Vec<DeploymentEvent>,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// For each path that a job may yet start from, the directories that such a job may read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) state_grants: BTreeMap<String, BTreeSet<String>>,
    /// True if a deleted deployment of the same name has left files, so that this one has another directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_separate_state: bool,
    /// The settings that were withdrawn when this generation failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withdrawn_policy: Option<(u32, DeploymentPolicy)>,
    /// A generation, and the slots that its graph needed while its job was held back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) graph_slots: Option<(u32, u32)>,
    /// A generation that could not read its predecessor's checkpoints while its job was held back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) needs_savepoint: Option<u32>,
    /// The private packages that it may use beyond its owner's rights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) kept_packages: super::KeptPackages,
    /// For each date from which a timeout counts, the steady time at which it was first seen.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) timers: BTreeMap<u64, u64>,
    /// When its jobs had ended, in steady time and oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) job_ends: Vec<JobEnds>,
    /// The nodes on which its jobs have failed since one was last healthy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failed_on: super::FailedOn,
    /// A value of `restored_at_ms`, and the store's revision when that restore was recorded. Read it through
    /// [`Self::restore_revision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restored_at_revision: Option<(u64, i64)>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Deployment {}
impl_owned!(Deployment);

impl Deployment {
    /// Returns a generation, if the deployment still has it.
    pub fn generation(&self, number: u32) -> Option<&Generation> {
        self.generations.iter().find(|generation| generation.number == number)
    }

    /// True if the generation has neither become healthy nor failed.
    pub(crate) fn is_pending(&self, number: u32) -> bool {
        self.generation(number).is_some_and(|generation| generation.verdict == GenerationVerdict::Pending)
    }

    /// Returns the id of its job, until it has recorded that job's end.
    pub fn job(&self) -> Option<&JobId> {
        self.current.as_ref().map(|current| &current.job)
    }

    /// Returns the id of the job that is to follow the current one, while that is held back.
    pub fn next_job(&self) -> Option<&JobId> {
        self.next.as_ref().map(|next| &next.job)
    }

    /// Returns the job id under which it pins its packages. No job has this id.
    pub fn pin_holder(&self) -> JobId {
        JobId::from_random(self.uid_bits().into())
    }

    /// Returns the name of its directory below `deployments/` in the state directory: `NAME`, or `NAME@UID`.
    pub fn state_name(&self, name: &str) -> String {
        if self.has_separate_state { format!("{name}@{}", self.uid) } else { name.to_owned() }
    }

    /// Returns the name of the deployment that a [`Self::state_name`] is from.
    pub fn name_in(state_name: &str) -> &str {
        state_name.split_once('@').map_or(state_name, |(name, _)| name)
    }

    /// True if one of its generations is an application. Only those use the state directory.
    pub fn has_application(&self) -> bool {
        self.generations.iter().any(|generation| generation.run.options.is_application())
    }

    /// True if the directory is this deployment's, and not that of a deleted one of its name.
    pub fn keeps_state_in(&self, state_name: &str) -> bool {
        self.has_application() && self.state_name(Self::name_in(state_name)) == state_name
    }

    /// Returns the runs of its generations.
    pub fn pinned_runs(&self) -> PinnedRuns<'_> {
        PinnedRuns { holder: self.pin_holder(), runs: self.generations.iter().map(|it| &it.run).collect() }
    }

    /// Adds an event, of which it keeps the first line.
    pub(crate) fn note(&mut self, at: u64, is_warning: bool, text: &str) {
        let number = self.events.last().map_or(1, |last| last.number + 1);
        let text = text.lines().next().unwrap_or_default().chars().take(MAX_EVENT_CHARS).collect();
        self.events.push(DeploymentEvent { number, at, is_warning, text, extra: Extra::new() });
        keep_last(&mut self.events, MAX_EVENTS);
    }

    /// Returns `known` with the settings that the owner of its job acts on.
    pub(crate) fn state_policy(&self, known: StatePolicy) -> StatePolicy {
        StatePolicy {
            is_stateful: self.is_stateful(),
            savepoint_dir: self.policy.savepoint_dir.clone(),
            savepoint_format: self.policy.savepoint_format,
            stall_timeout_ms: self.policy.stall_timeout.map(TimeLimit::millis),
            ..known
        }
    }

    pub(crate) fn uid_bits(&self) -> u64 {
        u64::from_str_radix(&self.uid, 16).unwrap_or(0)
    }

    /// Returns the packages of all its generations.
    pub(crate) fn pinned(&self) -> BTreeSet<PackageId> {
        self.generations.iter().flat_map(|it| it.run.packages()).map(|it| it.id.clone()).collect()
    }

    /// True if its jobs run on Flink.
    pub fn is_on_flink(&self) -> bool {
        self.generations.iter().any(|generation| !generation.run.spec.engine.is_process())
    }

    /// True if its next job must continue from the state of the previous one.
    pub fn is_stateful(&self) -> bool {
        self.is_on_flink() && self.policy.upgrade_mode != UpgradeMode::Stateless
    }
}

/// Ties a job to its deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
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
