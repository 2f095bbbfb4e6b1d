//! Defines `/run-schedule/<name>`: a run that is admitted at each due time.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::{Extra, Record};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use super::{Ledger, RunTemplate, TimeLimit};
use crate::names::{JobId, PackageId, TriggerId};
use crate::record::owned::{Ownership, impl_owned};
use crate::stored::{UnknownFields, is_default};

/// The environment variables with the schedule's name and the due time.
pub(crate) const SCHEDULE_VARIABLES: [&str; 2] = ["JOB_SCHEDULE", "JOB_SCHEDULED_TIME"];

/// What happens to a due time while an earlier run of the schedule is active.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Overlap {
    /// It is skipped.
    #[default]
    Skip,
    /// Its run starts beside the other.
    Allow,
    /// It waits until the other run has ended.
    Queue,
    /// The other run is cancelled, and it waits until that has ended.
    Replace,
}

/// When a schedule is due, and what it does with a due time that cannot start on time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct SchedulePolicy {
    /// Five cron fields, a name such as `@daily`, or an interval such as `@every 10m`. It has no default.
    pub cron: String,
    /// The IANA time zone of the cron fields and of `${date}`. The default is `UTC`.
    pub time_zone: String,
    /// What happens to a due time while an earlier run is active.
    pub overlap: Overlap,
    /// How late a run may start, from 10s to 365d. An older due time is skipped. The default is 24h.
    pub catch_up_window: TimeLimit,
    /// How many late due times are kept under `allow` and `queue`, from 1 to 100. The default is 10.
    pub catch_up_runs: u32,
    /// Whether to catch up after the store is restored, although those due times may have run. The default is false.
    pub catch_up_after_restore: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Default for SchedulePolicy {
    fn default() -> Self {
        Self {
            cron: String::new(),
            time_zone: "UTC".to_owned(),
            overlap: Overlap::default(),
            catch_up_window: Duration::from_secs(86_400).into(),
            catch_up_runs: 10,
            catch_up_after_restore: false,
            extra: Extra::new(),
        }
    }
}

/// What asked for a run of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunOrigin {
    /// Its time came.
    Clock,
    /// A user triggered it.
    Manual,
    /// It is part of a backfill.
    Backfill,
}

/// What became of a due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleOutcome {
    /// Its job is waiting, running or restarting.
    Active,
    /// Its job is being cancelled in favor of a later run.
    Stopping,
    /// Its job has finished.
    Finished,
    /// Its job has failed.
    Failed,
    /// Its job was cancelled.
    Canceled,
    /// Its job has ended, and the job's record has expired.
    Unknown,
    /// It got no run.
    Skipped,
}

/// Why a due time got no run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SkipReason {
    /// An earlier run was active.
    Overlap,
    /// It was not admitted within the catch-up limits.
    Missed,
    /// The schedule was paused.
    Paused,
    /// The store was restored, and it may have run before.
    Restored,
    /// It was still waiting when the schedule got other due times, or the schedule was deleted.
    Changed,
    /// It has a run already.
    Duplicate,
    /// Its run cannot be admitted.
    Rejected,
}

/// One run of a schedule, or consecutive due times that were skipped for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ScheduleEntry {
    /// The first due time, in milliseconds since the Unix epoch.
    pub due: u64,
    /// The last due time. For a run it equals the first.
    pub last_due: u64,
    /// The number of due times. Null for a gap of more than 1,000.
    pub count: Option<u64>,
    /// When the run was admitted or the last due time was skipped, in milliseconds since the Unix epoch.
    pub at: u64,
    /// What asked for it.
    pub origin: RunOrigin,
    /// What became of it.
    pub outcome: ScheduleOutcome,
    /// The run's trigger id.
    pub trigger_id: Option<TriggerId>,
    /// The run's job.
    pub job: Option<JobId>,
    /// Why it was skipped.
    pub reason: Option<SkipReason>,
    /// The same, as a message for users.
    pub note: Option<String>,
    /// The user who asked for it with a trigger or a backfill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// True for a run by hand that stands for no due time. Absent if false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_extra: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl ScheduleEntry {
    /// Returns the job, unless it is known to have ended.
    pub fn active_job(&self) -> Option<&JobId> {
        self.job
            .as_ref()
            .filter(|_| matches!(self.outcome, ScheduleOutcome::Active | ScheduleOutcome::Stopping))
    }
}

/// A run that a user has triggered, until it is admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManualRun {
    pub due_ms: u64,
    pub trigger: TriggerId,
    /// True if it stands for no due time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_extra: bool,
    /// True if its due time runs even after a success.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rerun: bool,
    /// If it replaces a run that could not start, the origin of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<RunOrigin>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The rest of a backfill: the range of due times that it has reached, and the later ones. A range includes both ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backfill {
    pub next_ms: u64,
    pub to_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_ranges: Vec<(u64, u64)>,
    /// True if a due time runs even after a success.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rerun: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_active: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

/// How far a backfill has come. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct BackfillProgress {
    /// The idempotency key of its request.
    pub request_id: String,
    /// The first due time that it runs.
    pub first: u64,
    /// The last due time that it runs.
    pub last: u64,
    /// The number of due times that it runs.
    pub runs: u64,
    /// The number of those that have succeeded.
    pub finished: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

/// An active run that no node can start, however long it waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stall {
    pub job: JobId,
    pub trigger: TriggerId,
    pub reason: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// A run that is admitted at each due time. [`crate::schedules`] describes how.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Schedule {
    /// Its settings.
    pub policy: SchedulePolicy,
    /// What it runs, with the placeholders still in the arguments.
    pub run: RunTemplate,
    /// The user on whose behalf it admits runs.
    pub(crate) user: Option<String>,
    /// True if that user is not an admin.
    pub(crate) restricted: bool,
    /// True if the clock starts no run.
    pub(crate) paused: bool,
    /// The last due time that has a run or a skip.
    pub(crate) handled_ms: u64,
    /// The first due time that has neither. It is in the past while due times wait.
    pub(crate) next_ms: Option<u64>,
    /// The triggered runs that wait, oldest first.
    pub(crate) manual: Vec<ManualRun>,
    /// The number of manual triggers so far.
    pub(crate) sequence: u32,
    pub(crate) backfill: Option<Backfill>,
    /// The idempotency keys of the last triggers and backfills, and the trigger id that each trigger got.
    pub(crate) requests: Vec<(String, Option<TriggerId>)>,
    /// Its active runs and its recent runs and skips, oldest first.
    pub history: Vec<ScheduleEntry>,
    /// The runs in a row that have failed or were rejected.
    pub failures: u32,
    /// When it last skipped a due time as missed.
    pub missed_at_ms: Option<u64>,
    /// Why the cluster does not admit its next run.
    pub(crate) obstacle: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stall: Option<Stall>,
    /// The active jobs that were admitted before `run` last changed. One that stalls is replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) outdated: Vec<JobId>,
    /// Its current or last backfill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backfill: Option<BackfillProgress>,
    #[serde(default)]
    pub(crate) ledger: Ledger,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// The directories with the state that its runs start from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub readable_state: BTreeSet<String>,
    /// The private packages that it may use beyond its owner's rights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) kept_packages: super::KeptPackages,
    /// Its next due time before each of the last times that it was returned to the present.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) rewound_from: Vec<u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Serialize for Schedule {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Schedule {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut record = Self::deserialize(deserializer)?;
        record.import_history();
        Ok(record)
    }
}

/// What a deleted schedule leaves for a new one of its name. The fields are those of [`Schedule`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeletedSchedule {
    pub(crate) policy: SchedulePolicy,
    pub(crate) handled_ms: u64,
    pub(crate) next_ms: Option<u64>,
    pub(crate) sequence: u32,
    pub(crate) history: Vec<ScheduleEntry>,
    pub(crate) ledger: Ledger,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

impl Record for DeletedSchedule {}
impl_owned!(DeletedSchedule);

impl Record for Schedule {}
impl_owned!(Schedule);

impl Schedule {
    /// Iterates over its jobs that are not known to have ended.
    pub fn active_jobs(&self) -> impl Iterator<Item = &JobId> {
        self.history.iter().filter_map(ScheduleEntry::active_job)
    }

    /// Returns the job id under which a schedule pins its packages. It needs only the name, so that a damaged record can be
    /// deleted with its pins.
    pub(crate) fn pin_holder(name: &str) -> JobId {
        let hash = blake3::hash(name.as_bytes());
        // The ids of deployments have 64 leading zero bits.
        JobId::from_random(hash.as_bytes()[..8].iter().fold(1, |bits, byte| (bits << 8) | u128::from(*byte)))
    }

    pub(crate) fn pinned(&self) -> BTreeSet<PackageId> {
        self.run.packages().into_iter().map(|package| package.id.clone()).collect()
    }
}
