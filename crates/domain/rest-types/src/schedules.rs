//! Defines the requests and responses about schedules.

use std::collections::BTreeMap;

use records::ownership::{Owned as _, team_owner};
use records::record::{BackfillProgress, Overlap, Schedule, ScheduleEntry, SchedulePolicy};
use records::schedules::{DueTimes, ScheduleStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::RunRequest;

/// What a schedule is to run, and when.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ScheduleRequest {
    /// The settings. All but `cron` have defaults.
    #[serde(flatten)]
    pub policy: SchedulePolicy,
    /// The run, without `triggerId` and `jobId`. Its arguments, settings and SQL script can have `${date}`, `${time}` and `${timestamp}`.
    pub run: RunRequest,
}

/// One page of the schedules, ordered by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Schedules {
    /// One row for each readable schedule.
    pub schedules: Vec<ScheduleRow>,
    /// The names of those whose record cannot be read.
    pub unreadable: Vec<String>,
    /// The `cursor` of the next page. Null on the last page.
    pub next: Option<String>,
}

/// What a schedule is doing. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ScheduleRow {
    /// Its name.
    pub name: String,
    /// Its state.
    pub status: ScheduleStatus,
    /// Its cron expression.
    pub cron: String,
    /// The time zone of that expression.
    pub time_zone: String,
    /// Its overlap rule.
    pub overlap: Overlap,
    /// The first due time that has neither a run nor a skip. Null while it is paused.
    pub next_due: Option<u64>,
    /// What a run that is due waits for.
    pub waiting: Option<String>,
    /// What an operator should look into.
    pub problem: Option<String>,
    /// The number of its active runs.
    pub active: usize,
    /// The number of due times that have failed, and were neither repeated with success nor dismissed.
    #[serde(default)]
    pub failed_count: u64,
    /// Its latest run among the recent entries.
    pub last_run: Option<ScheduleEntry>,
    /// The user who created it, and who owns it unless a team does. Null if it was created without authentication.
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

impl ScheduleRow {
    /// Returns the owner: `team:NAME`, or without a team the creator.
    pub fn owner(&self) -> Option<String> {
        self.team.as_deref().map(team_owner).or_else(|| self.created_by.clone())
    }

    /// Describes the schedule with this name.
    pub fn new(name: &str, record: &Schedule, now_ms: u64) -> Self {
        Self {
            name: name.to_owned(),
            status: record.status(),
            cron: record.policy.cron.clone(),
            time_zone: record.policy.time_zone.clone(),
            overlap: record.policy.overlap,
            next_due: record.next_due(),
            waiting: record.waits_for(now_ms),
            problem: record.problem(name, now_ms),
            active: record.active_jobs().count(),
            failed_count: record.failed_count(),
            last_run: record.history.iter().rfind(|entry| entry.job.is_some()).cloned(),
            created_by: record.created_by().map(Into::into),
            team: record.team().map(Into::into),
        }
    }
}

/// A schedule with its settings and its recent runs and skips.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ScheduleDetails {
    /// What it is doing.
    #[serde(flatten)]
    pub row: ScheduleRow,
    /// Its settings.
    pub policy: SchedulePolicy,
    /// The fields of its run. Empty unless the caller may change the schedule.
    pub run: BTreeMap<String, String>,
    /// The SQL or Python script of that run. Absent for a JAR, and if `run` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// Why the script could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script_error: Option<String>,
    /// Its next five due times, whether or not it is paused.
    pub upcoming: Vec<u64>,
    /// The next due time of its backfill, if it has one.
    pub backfill_next: Option<u64>,
    /// The end of that backfill.
    pub backfill_to: Option<u64>,
    /// Its active runs, and its last 20 other runs and skips, oldest first.
    pub history: Vec<ScheduleEntry>,
    /// Its current or last backfill.
    #[serde(default)]
    pub last_backfill: Option<BackfillProgress>,
    /// True until the last run of its backfill has ended.
    #[serde(default)]
    pub is_backfilling: bool,
    /// The latest of the due times that `failed-count` counts, in at most 200 ranges, oldest first.
    #[serde(default)]
    pub failed: Vec<DueTimes>,
    /// The time after which it knows every due time. Null if it knows all.
    #[serde(default)]
    pub known_after: Option<u64>,
    /// The state of each due time from `from` to `to`. Absent without those parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_times: Option<Vec<DueTimes>>,
}

impl ScheduleDetails {
    /// Describes a schedule without its run.
    pub fn new(name: &str, record: &Schedule, now_ms: u64) -> Self {
        let (backfill_next, backfill_to) = record.backfill().unzip();
        Self {
            row: ScheduleRow::new(name, record, now_ms),
            policy: record.policy.clone(),
            run: BTreeMap::new(),
            script: None,
            script_error: None,
            upcoming: record.timetable().and_then(|table| table.upcoming(now_ms, 5)).unwrap_or_default(),
            backfill_next,
            backfill_to,
            history: record.history.clone(),
            last_backfill: record.last_backfill.clone(),
            is_backfilling: record.is_backfilling(),
            failed: record.failed(),
            known_after: record.known_after(),
            due_times: None,
        }
    }
}

/// The next due times of a cron expression.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SchedulePreview {
    /// The due times, in RFC 3339 and UTC.
    pub times: Vec<String>,
}

impl SchedulePreview {
    /// Computes the first `count` due times that are later than `from`, or than `now_ms`.
    pub fn of(
        cron: &str,
        time_zone: &str,
        from: Option<&str>,
        count: usize,
        now_ms: u64,
    ) -> Result<Self, records::Rejection> {
        let table = records::schedules::Timetable::parse(cron, time_zone)?;
        let from_ms = from.map_or(Ok(now_ms), |from| table.parse_time("from", from))?;
        Ok(Self { times: table.upcoming(from_ms, count)?.into_iter().map(records::time::rfc3339).collect() })
    }
}
