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

/// The due times in a row that must be lost to overlaps before that is a problem.
const MANY_OVERLAPS: u64 = 3;

/// What a schedule is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleStatus {
    /// It starts its runs.
    Scheduled,
    /// The clock starts no run.
    Paused,
    /// The cluster does not admit its next run, or no node can start its active run.
    Blocked,
    /// A due time has failed, and was neither repeated with success nor dismissed. Or its last run has failed, or its
    /// last runs were all replaced.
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
            Self { obstacle: Some(_), .. } | Self { stall: Some(_), .. } => ScheduleStatus::Blocked,
            _ if self.failures > 0 || self.failed_count() > 0 || self.is_always_replaced() => {
                ScheduleStatus::Failing
            }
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
        self.backfill.as_ref().map(|rest| (rest.next_ms, rest.end_ms()))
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
        self.obstacle.clone().or(overlap.filter(|_| self.stall.is_none()))
    }

    /// Returns the number of its latest due times in a row that were skipped for a run that is still active.
    pub fn overlap_skips(&self) -> u64 {
        let is_active = self.active_jobs().next().is_some();
        let skips =
            self.history.iter().rev().take_while(|it| is_active && it.reason == Some(SkipReason::Overlap));
        skips.map(|entry| entry.count.unwrap_or(MAX_COUNTED)).sum()
    }

    /// True if `replace` has cancelled each of its last runs.
    fn is_always_replaced(&self) -> bool {
        let ended = self.history.iter().rev().filter(|it| it.job.is_some() && it.active_job().is_none());
        self.policy.overlap == Overlap::Replace
            && ended.take_while(|it| it.outcome == ScheduleOutcome::Canceled).count() as u64 >= MANY_OVERLAPS
    }

    fn describe_failed_due_times(&self, name: &str) -> Option<String> {
        let latest = self.failed().last().map(|it| rfc3339(it.last));
        let failed = match (self.failed_count(), latest) {
            (0, _) => return None,
            (1, Some(due)) => format!("the due time {due} has failed"),
            (count, Some(due)) => format!("{count} due times have failed, the latest at {due}"),
            (count, None) => {
                return Some(format!(
                    "{count} old due times have failed: run metactl schedule dismiss {name} --all"
                ));
            }
        };
        Some(format!("{failed}: run metactl schedule backfill {name} --failed, or schedule dismiss"))
    }

    /// Returns what an operator should look into.
    pub fn problem(&self, name: &str, now_ms: u64) -> Option<String> {
        if !self.paused && self.timetable().is_ok_and(|table| self.is_ahead(&table, now_ms)) {
            return Some(format!(
                "a clock that was ahead has advanced it: run metactl schedule resume {name}"
            ));
        }
        let stall = self.stall.as_ref().map(|it| format!("run {} cannot start: {}", it.trigger, it.reason));
        if self.paused || self.obstacle.is_some() || stall.is_some() {
            return self.obstacle.clone().or(stall).or_else(|| self.describe_failed_due_times(name));
        }
        let last_failed = self
            .history
            .iter()
            .rfind(|it| it.outcome == ScheduleOutcome::Failed || it.reason == Some(SkipReason::Rejected))
            .filter(|_| self.failures > 0);
        let last_run = || Some(format!("run {} has failed", last_failed?.trigger_id.as_ref()?));
        let replaced = || {
            let text =
                "its last runs were cancelled before they ended: lengthen its interval, or change overlap";
            self.is_always_replaced().then(|| text.to_owned())
        };
        let overrun = || {
            let count = Some(self.overlap_skips()).filter(|count| *count >= MANY_OVERLAPS)?;
            Some(format!(
                "it has skipped {count} due times, because run {} is still active",
                self.overlapping()?
            ))
        };
        let missed = self.missed_at_ms.filter(|at| now_ms.saturating_sub(*at) < 86_400_000);
        (last_failed.and_then(|entry| entry.note.clone()))
            .or_else(|| self.describe_failed_due_times(name))
            .or_else(last_run)
            .or_else(replaced)
            .or_else(overrun)
            .or_else(|| missed.map(|at| format!("it skipped missed due times at {}", rfc3339(at))))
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
