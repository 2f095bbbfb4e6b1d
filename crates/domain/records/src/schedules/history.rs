//! Records the runs and skips of a schedule in its history and its ledger.

use super::timetable::Timetable;
use crate::keys::JobKey;
use crate::record::{JobState, Mark, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SkipReason};
use crate::rejection::{Class, Rejection};
use crate::time::rfc3339;
use crate::view::View;

/// The entries that are kept besides those of active runs.
pub(crate) const MAX_ENTRIES: usize = 20;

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
            by: None,
            is_extra: false,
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

    /// Adds an entry to the ledger and to the history.
    pub(super) fn record(&mut self, table: &Timetable, entry: ScheduleEntry) {
        self.note(&entry);
        self.add_to_history(table, entry);
    }

    /// Adds an entry to the ledger, unless its run is active.
    pub(crate) fn note(&mut self, entry: &ScheduleEntry) {
        let has_finished = || self.ledger.mark_of(&self.ledger.tables(), entry.due) == Some(Mark::Finished);
        let mark = match (entry.outcome, entry.reason) {
            _ if entry.is_extra => return,
            // The other run's end is recorded instead.
            (_, Some(SkipReason::Duplicate))
                if entry.due == entry.last_due && self.has_active_run(&self.ledger.tables(), entry.due) =>
            {
                return;
            }
            (_, Some(SkipReason::Rejected)) if has_finished() => return,
            (_, Some(SkipReason::Rejected)) | (ScheduleOutcome::Failed, _) => Mark::Failed,
            (_, Some(reason)) => return self.ledger.skip((entry.due, entry.last_due), reason),
            (ScheduleOutcome::Finished, _) => Mark::Finished,
            (ScheduleOutcome::Canceled, _) => Mark::Canceled,
            (ScheduleOutcome::Unknown, _) => Mark::Unknown,
            (ScheduleOutcome::Active | ScheduleOutcome::Stopping | ScheduleOutcome::Skipped, None) => return,
        };
        self.ledger.end(entry.due, mark);
    }

    /// Bounds the ledger, and marks it as current. Every change of the history or of the timetable ends with this.
    pub(crate) fn seal(&mut self) {
        self.ledger.trim(self.last_backfill.as_ref().map(|it| (it.first, it.last)));
        self.store_history_digest();
    }

    fn add_to_history(&mut self, table: &Timetable, entry: ScheduleEntry) {
        match entry.reason {
            Some(SkipReason::Missed) => self.missed_at_ms = Some(entry.at),
            Some(SkipReason::Rejected) => self.failures = self.failures.saturating_add(1),
            _ => {}
        }
        let continues = |last: &&mut ScheduleEntry| {
            entry.reason.is_some()
                && !(entry.is_extra || last.is_extra)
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
        self.seal();
    }

    /// Moves the next due time past `due_ms`.
    pub(super) fn pass(&mut self, table: &Timetable, due_ms: u64) {
        (self.handled_ms, self.next_ms) = (due_ms, table.after(due_ms));
    }

    /// Skips the triggered runs that wait and the rest of the backfill. Returns a sentence about each, for the user.
    pub(super) fn withdraw(
        &mut self,
        table: &Timetable,
        why: &(SkipReason, String),
        now_ms: u64,
    ) -> Vec<String> {
        let mut told = Vec::new();
        for run in std::mem::take(&mut self.manual) {
            let skip =
                ScheduleEntry::skip(run.due_ms, run.origin.unwrap_or(RunOrigin::Manual), why.clone(), now_ms);
            self.record(table, ScheduleEntry { by: run.by, is_extra: run.is_extra, ..skip });
            told.push(format!("the run {} was waiting, and is skipped", run.trigger));
        }
        if let Some(rest) = self.backfill.take() {
            rest.ranges().for_each(|range| self.ledger.skip(range, why.0));
            let count = rest.ranges().map(|(first, last)| table.within(first, last).count() as u64).sum();
            let last_due = table.at_or_before(rest.end_ms()).unwrap_or(rest.next_ms);
            let skip = ScheduleEntry::skip(rest.next_ms, RunOrigin::Backfill, why.clone(), now_ms);
            self.add_to_history(table, ScheduleEntry { last_due, count: Some(count), by: rest.by, ..skip });
            let (first, last) = (rfc3339(rest.next_ms), rfc3339(last_due));
            told.push(format!(
                "the backfill is ended, and its {count} due times from {first} to {last} are skipped"
            ));
        }
        self.obstacle = None;
        told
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
        self.pass(table, last_due);
        self.record(table, entry.clone());
        Some(entry)
    }

    /// Records the outcome of each job that has ended. That needs no precondition, because an end is final.
    pub(super) fn conclude(&mut self, view: &View) -> Result<(), Rejection> {
        for at in 0..self.history.len() {
            let entry = &mut self.history[at];
            let Some(key) = entry.active_job().map(JobKey::new) else { continue };
            entry.outcome = match view.readable(&key)?.map(|job| job.state) {
                None if view.created_at(&key)?.is_none() => ScheduleOutcome::Unknown,
                Some(JobState::Finished) => ScheduleOutcome::Finished,
                Some(JobState::Canceled) => ScheduleOutcome::Canceled,
                Some(state) if state.is_terminal() => ScheduleOutcome::Failed,
                // A job whose record is unreadable may still be running.
                _ => continue,
            };
            let entry = entry.clone();
            self.note(&entry);
            if (entry.origin, entry.outcome) == (RunOrigin::Backfill, ScheduleOutcome::Finished) {
                self.count_backfilled();
            }
            match entry.outcome {
                ScheduleOutcome::Finished => self.failures = 0,
                ScheduleOutcome::Failed => self.failures = self.failures.saturating_add(1),
                _ => {}
            }
        }
        self.seal();
        self.find_stall(view)
    }
}
