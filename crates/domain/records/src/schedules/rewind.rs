//! Makes a schedule follow a calendar that has stepped back (P12a).
//!
//! A schedule cannot tell whether the calendar was ahead before, or is behind now. In the first case it must run the coming
//! due times again, so it returns to the present. In the second, the calendar later jumps to where it was, and the due times
//! in between are not missed: they were handled, or precede the schedule. So the record keeps where it has come from.

use super::timetable::Timetable;
use crate::record::{Schedule, ScheduleEntry, SkipReason, keep_last};

/// Two dispatchers' calendars differ by less, unless one has yet to follow a step.
const SLACK_MS: u64 = 5_000;
/// A next due time that is older than this shows a jump of the calendar, and not only a slow step.
const JUMP_MS: u64 = 30_000;
const MAX_REWINDS: usize = 4;

/// True if a schedule whose next due time is `next_ms` would pass over one that is still to come.
fn passes_over(table: &Timetable, next_ms: u64, now_ms: u64) -> bool {
    table.after(now_ms.saturating_add(SLACK_MS)).is_some_and(|due_ms| next_ms > due_ms)
}

impl Schedule {
    /// True if it was last advanced by a later date than `now_ms`, so that it would start no run for a while.
    pub fn is_ahead(&self, table: &Timetable, now_ms: u64) -> bool {
        self.handled_ms > now_ms.saturating_add(SLACK_MS)
            || passes_over(table, self.next_ms.unwrap_or(u64::MAX), now_ms)
    }

    /// Returns a schedule that is ahead to the present. A due time that has a run already is then skipped as a duplicate.
    pub(super) fn rewind(&mut self, table: &Timetable, now_ms: u64) {
        if !self.is_ahead(table, now_ms) {
            return;
        }
        let mut origins = self.rewound_from.clone();
        origins.extend(self.next_ms);
        keep_last(&mut origins, MAX_REWINDS);
        self.rewound_from = origins;
        self.handled_ms = self.handled_ms.min(now_ms);
        self.next_ms = table.after(now_ms);
        self.ledger.rewind(table, now_ms);
        self.missed_at_ms.take_if(|at_ms| *at_ms > now_ms);
    }

    /// Skips to where the schedule was before a rewind, if the calendar has jumped back there.
    pub(super) fn undo_rewind(&mut self, table: &Timetable, now_ms: u64) -> Option<ScheduleEntry> {
        let (ahead, reached): (Vec<_>, Vec<_>) =
            self.rewound_from.iter().copied().partition(|origin_ms| passes_over(table, *origin_ms, now_ms));
        let origin_ms = reached.into_iter().max()?;
        self.rewound_from = ahead;
        self.next_ms.filter(|next_ms| next_ms.saturating_add(JUMP_MS) < now_ms)?;
        let why = (SkipReason::Duplicate, "the clocks were behind, and it was handled before".to_owned());
        self.skip_until(table, origin_ms - 1, why, now_ms)
    }
}
