//! Says what has become of any due time of a schedule.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ledger::Tables;
use crate::record::{Mark, Schedule, SkipReason};
use crate::rejection::Rejection;

/// What has become of a due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DueState {
    /// Its run is still to come.
    Pending,
    /// It has an active run.
    Active,
    /// Its last run has finished.
    Finished,
    /// Its last run has failed, or was rejected.
    Failed,
    /// It has failed, and a user has dismissed that.
    Dismissed,
    /// Its run was cancelled.
    Canceled,
    /// It got no run.
    Skipped,
    /// It passed before the schedule had it, and no backfill has run it.
    Unscheduled,
    /// The schedule no longer knows.
    Unknown,
}

impl DueState {
    /// Returns the name that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Active => "active",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Dismissed => "dismissed",
            Self::Canceled => "canceled",
            Self::Skipped => "skipped",
            Self::Unscheduled => "unscheduled",
            Self::Unknown => "unknown",
        }
    }
}

/// Consecutive due times in one state. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct DueTimes {
    /// The first due time.
    pub first: u64,
    /// The last due time.
    pub last: u64,
    /// The number of due times.
    pub count: u64,
    /// What has become of them.
    pub state: DueState,
    /// Why they were skipped.
    pub reason: Option<SkipReason>,
}

impl Schedule {
    /// Returns the state of each due time from one date or time to another.
    pub fn due_times(&self, from: &str, to: &str, now_ms: u64) -> Result<Vec<DueTimes>, Rejection> {
        let (table, tables) = (self.timetable()?, self.ledger.tables());
        let mut found = Vec::<DueTimes>::new();
        for due in table.between(table.parse_range(from, to)?)? {
            let (state, reason) = self.state_of(&tables, due, now_ms);
            match found.last_mut().filter(|last| (last.state, last.reason) == (state, reason)) {
                Some(last) => (last.last, last.count) = (due, last.count + 1),
                None => found.push(DueTimes { first: due, last: due, count: 1, state, reason }),
            }
        }
        Ok(found)
    }

    /// Returns the failed due times that it can name, oldest first.
    pub fn failed(&self) -> Vec<DueTimes> {
        let spans = self.ledger.spans().filter(|span| span.mark == Mark::Failed);
        let mut failed = Vec::from_iter(spans.map(|span| DueTimes {
            first: span.first,
            last: span.last,
            count: span.failures,
            state: DueState::Failed,
            reason: None,
        }));
        failed.sort_by_key(|it| it.first);
        failed
    }

    /// Returns the number of due times that have failed, and were neither repeated with success nor dismissed.
    pub fn failed_count(&self) -> u64 {
        self.ledger.failures()
    }

    /// Returns the time after which it knows every due time, or `None` if it knows all.
    pub fn known_after(&self) -> Option<u64> {
        self.ledger.horizon_ms
    }

    pub(super) fn has_active_run(&self, tables: &Tables, due: u64) -> bool {
        self.history
            .iter()
            .any(|it| it.active_job().is_some() && !it.is_extra && tables.are_same(due, it.due))
    }

    fn state_of(&self, tables: &Tables, due: u64, now_ms: u64) -> (DueState, Option<SkipReason>) {
        let is_asked = self.manual.iter().any(|run| !run.is_extra && tables.are_same(due, run.due_ms))
            || self
                .backfill
                .iter()
                .flat_map(|rest| rest.ranges())
                .any(|(first, last)| (first..=last).contains(&due));
        let is_unhandled = self.next_ms.is_some_and(|next_ms| due >= next_ms);
        let state = match self.ledger.mark_of(tables, due) {
            _ if self.has_active_run(tables, due) => DueState::Active,
            _ if is_asked => DueState::Pending,
            Some(Mark::Finished) => DueState::Finished,
            Some(Mark::Failed) => DueState::Failed,
            Some(Mark::Dismissed) => DueState::Dismissed,
            // The end of the pause records the skip.
            None if is_unhandled && self.paused && due <= now_ms => {
                return (DueState::Skipped, Some(SkipReason::Paused));
            }
            None | Some(Mark::Skipped(_) | Mark::Unknown)
                if is_unhandled && (!self.paused || due > now_ms) =>
            {
                DueState::Pending
            }
            Some(Mark::Canceled) => DueState::Canceled,
            Some(Mark::Unknown) => DueState::Unknown,
            Some(Mark::Skipped(reason)) => return (DueState::Skipped, Some(reason)),
            None => DueState::Unscheduled,
        };
        (state, None)
    }
}
