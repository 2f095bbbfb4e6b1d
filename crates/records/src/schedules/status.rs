//! Derives what a schedule is doing, for users and for the dispatchers that advance it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::timetable::MAX_COUNTED;
use crate::rank::rank;
use crate::record::{
    Overlap, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SchedulePolicy, SkipReason,
};
use crate::runs::template::flatten;
use crate::time::rfc3339;

/// What a schedule is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ScheduleStatus {
    /// It starts its runs.
    Scheduled,
    /// The clock starts no run.
    Paused,
    /// The cluster does not admit its next run.
    Blocked,
    /// Its last run has failed, or was rejected.
    Failing,
}

impl ScheduleStatus {
    /// Returns the name that JSON and metrics use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Paused => "paused",
            Self::Blocked => "blocked",
            Self::Failing => "failing",
        }
    }
}

impl ScheduleOutcome {
    /// Returns the name that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Stopping => "stopping",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
            Self::Unknown => "unknown",
            Self::Skipped => "skipped",
        }
    }
}

impl SkipReason {
    /// Returns the name that JSON and metrics use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Overlap => "overlap",
            Self::Missed => "missed",
            Self::Paused => "paused",
            Self::Restored => "restored",
            Self::Changed => "changed",
            Self::Duplicate => "duplicate",
            Self::Rejected => "rejected",
        }
    }
}

impl RunOrigin {
    /// Returns the name that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Clock => "clock",
            Self::Manual => "manual",
            Self::Backfill => "backfill",
        }
    }
}

impl ScheduleEntry {
    /// Describes why it was skipped, and how many due times it has.
    pub fn describe_skip(&self) -> Option<String> {
        let count = match self.count {
            Some(1) => String::new(),
            Some(count) => format!(" ({count} due times)"),
            None => format!(" (more than {MAX_COUNTED} due times)"),
        };
        Some(format!("{}: {}{count}", self.reason?.as_str(), self.note.as_deref()?))
    }
}

impl Schedule {
    /// Returns its state.
    pub fn status(&self) -> ScheduleStatus {
        match self {
            Self { paused: true, .. } => ScheduleStatus::Paused,
            Self { obstacle: Some(_), .. } => ScheduleStatus::Blocked,
            Self { failures: 1.., .. } => ScheduleStatus::Failing,
            _ => ScheduleStatus::Scheduled,
        }
    }

    /// Returns the first due time that has neither a run nor a skip, unless the schedule is paused.
    pub fn next_due(&self) -> Option<u64> {
        self.next_ms.filter(|_| !self.paused)
    }

    /// Returns the time from which it asks for a run.
    pub fn wants_run_at(&self) -> Option<u64> {
        if self.manual.is_empty() && self.backfill.is_none() { self.next_due() } else { Some(0) }
    }

    /// Returns the next and the last time of its backfill.
    pub fn backfill(&self) -> Option<(u64, u64)> {
        self.backfill.as_ref().map(|rest| (rest.next_ms, rest.to_ms))
    }

    /// Returns what a run that is asked for waits for.
    pub fn waits_for(&self, now_ms: u64) -> Option<String> {
        self.wants_run_at().filter(|at| *at <= now_ms)?;
        let active =
            self.history.iter().find(|it| it.active_job().is_some()).and_then(|it| it.trigger_id.as_ref());
        let overlap = active.filter(|_| !self.has_capacity(RunOrigin::Clock)).map(|trigger| {
            match self.policy.overlap {
                Overlap::Allow => {
                    format!("waiting for one of its {} active runs to end", self.active_jobs().count())
                }
                _ => format!("waiting for run {trigger} to end"),
            }
        });
        self.obstacle.clone().or(overlap)
    }

    /// Returns what an operator should look into.
    pub fn problem(&self, name: &str, now_ms: u64) -> Option<String> {
        if !self.paused && self.timetable().is_ok_and(|table| self.is_ahead(&table, now_ms)) {
            return Some(format!(
                "a clock that was ahead has advanced it: upgrade all dispatchers, or run metactl schedule resume {name}"
            ));
        }
        if self.paused || self.obstacle.is_some() {
            return self.obstacle.clone();
        }
        let failed = self
            .history
            .iter()
            .rfind(|it| it.outcome == ScheduleOutcome::Failed || it.reason == Some(SkipReason::Rejected));
        let failure = failed.filter(|_| self.failures > 0).and_then(|entry| {
            entry.note.clone().or_else(|| Some(format!("run {} has failed", entry.trigger_id.as_ref()?)))
        });
        let missed = self.missed_at_ms.filter(|at| now_ms.saturating_sub(*at) < 86_400_000);
        failure.or_else(|| missed.map(|at| format!("it skipped missed due times at {}", rfc3339(at))))
    }
}

/// Returns the settings by the names of a schedule's file.
pub fn policy_fields(policy: &SchedulePolicy) -> BTreeMap<String, String> {
    flatten("", &serde_json::json!(policy))
}

/// Returns the dispatcher that takes a schedule's steps first, so that they share the work instead of racing for it.
pub fn preferred_dispatcher<'a>(name: &str, dispatchers: &'a [String]) -> Option<&'a String> {
    dispatchers.iter().max_by_key(|dispatcher| rank(name, dispatcher))
}
