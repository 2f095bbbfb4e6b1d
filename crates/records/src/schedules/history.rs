//! Records the runs and skips of a schedule, and moves its next due time past them.

use super::timetable::Timetable;
use crate::keys::JobKey;
use crate::record::{JobState, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SkipReason};
use crate::refusal::{Class, Rejection};
use crate::view::View;

/// The entries that are kept besides those of active runs.
const MAX_ENTRIES: usize = 20;

impl ScheduleEntry {
    pub(super) fn new(due: u64, origin: RunOrigin, outcome: ScheduleOutcome, at: u64) -> Self {
        Self {
            due,
            last_due: due,
            count: Some(1),
            at,
            origin,
            outcome,
            trigger_id: None,
            job: None,
            reason: None,
            note: None,
            extra: Default::default(),
        }
    }

    pub(super) fn skip(due: u64, origin: RunOrigin, (reason, note): (SkipReason, String), at: u64) -> Self {
        Self {
            reason: Some(reason),
            note: Some(note),
            ..Self::new(due, origin, ScheduleOutcome::Skipped, at)
        }
    }
}

impl Schedule {
    /// Parses the stored cron expression and time zone.
    pub fn timetable(&self) -> Result<Timetable, Rejection> {
        Timetable::parse(&self.policy.cron, &self.policy.time_zone).map_err(|error| {
            Rejection::new(Class::Unreadable, format!("the stored schedule is invalid: {error}"))
        })
    }

    /// Adds an entry, after which its due times are handled.
    pub(super) fn record(&mut self, table: &Timetable, entry: ScheduleEntry) {
        match entry.origin {
            RunOrigin::Clock => {
                (self.handled_ms, self.next_ms) = (entry.last_due, table.after(entry.last_due))
            }
            RunOrigin::Manual => drop(self.manual.remove(0)),
            RunOrigin::Backfill => self.continue_backfill(table, entry.last_due),
        }
        match entry.reason {
            Some(SkipReason::Missed) => self.missed_at_ms = Some(entry.at),
            Some(SkipReason::Rejected) => self.failures = self.failures.saturating_add(1),
            _ => {}
        }
        let continues = |last: &&mut ScheduleEntry| {
            entry.reason.is_some()
                && (last.reason, &last.note, last.origin) == (entry.reason, &entry.note, entry.origin)
                && table.after(last.last_due) == Some(entry.due)
        };
        match self.history.last_mut().filter(continues) {
            Some(last) => {
                (last.last_due, last.at) = (entry.last_due, entry.at);
                last.count = last.count.zip(entry.count).map(|(earlier, later)| earlier + later);
            }
            None => self.history.push(entry),
        }
        let mut excess = (self.history.len() - self.active_jobs().count()).saturating_sub(MAX_ENTRIES);
        self.history.retain(|entry| {
            let is_dropped = excess > 0 && entry.active_job().is_none();
            excess -= usize::from(is_dropped);
            !is_dropped
        });
    }

    /// Moves the backfill to its first due time after `ms`, or ends it.
    pub(super) fn continue_backfill(&mut self, table: &Timetable, ms: u64) {
        self.backfill = self.backfill.take().and_then(|mut rest| {
            rest.next_ms = table.after(ms).filter(|next| *next <= rest.to_ms)?;
            Some(rest)
        });
    }

    /// Skips the due times up to `until_ms`, and returns their entry if there are any.
    pub(super) fn skip_until(
        &mut self,
        table: &Timetable,
        until_ms: u64,
        why: (SkipReason, String),
        now_ms: u64,
    ) -> Option<ScheduleEntry> {
        let first = self.next_ms.filter(|next| *next <= until_ms)?;
        // The zone's rules may have changed since `first` was computed.
        let last_due = table.at_or_before(until_ms).map_or(first, |last| last.max(first));
        let skip = ScheduleEntry::skip(first, RunOrigin::Clock, why, now_ms);
        let entry = ScheduleEntry { last_due, count: table.count(first, last_due), ..skip };
        self.record(table, entry.clone());
        Some(entry)
    }

    /// Records the outcome of each job that has ended. That needs no precondition, because an end is final.
    pub(super) fn conclude(&mut self, view: &View) -> Result<(), Rejection> {
        for entry in &mut self.history {
            let Some(key) = entry.active_job().map(JobKey::new) else { continue };
            entry.outcome = match view.readable(&key)?.map(|job| job.state) {
                None if view.created_at(&key)?.is_none() => ScheduleOutcome::Unknown,
                Some(JobState::Finished) => ScheduleOutcome::Finished,
                Some(JobState::Canceled) => ScheduleOutcome::Canceled,
                Some(state) if state.is_terminal() => ScheduleOutcome::Failed,
                // A job whose record is unreadable may still be running.
                _ => continue,
            };
            match entry.outcome {
                ScheduleOutcome::Finished => self.failures = 0,
                ScheduleOutcome::Failed => self.failures = self.failures.saturating_add(1),
                _ => {}
            }
        }
        Ok(())
    }
}
