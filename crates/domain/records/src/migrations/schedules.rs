//! Completes the ledger of a schedule from its history, which is all that releases up to 0.6.0 write.
//!
//! After a rollback, 0.6.0 has changed the history and preserved an outdated ledger. The ledger's digest of the history shows
//! that. It is still written, because release 0.7.0 imports the history on every read of a ledger without it.

use crate::record::{Mark, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SkipReason};
use crate::schedules::{MAX_COUNTED, MAX_ENTRIES, Timetable};

impl Schedule {
    /// Marks the ledger as current.
    pub(crate) fn store_history_digest(&mut self) {
        self.ledger.history_digest = Some(self.history_digest());
    }

    /// Returns a digest of what the ledger follows: the timetable, the triggered runs that wait, and the history.
    fn history_digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.policy.cron.as_bytes()).update(self.policy.time_zone.as_bytes());
        hasher.update(&(self.manual.len() as u64).to_le_bytes());
        for entry in &self.history {
            hasher.update(&entry.last_due.to_le_bytes()).update(&entry.at.to_le_bytes());
            hasher.update(&[u8::from(entry.active_job().is_some())]);
        }
        // 48 bits are exact in any reader of JSON.
        hasher.finalize().as_bytes()[..6].iter().fold(0, |digest, byte| (digest << 8) | u64::from(*byte))
    }

    /// Adds to the ledger what only the history has. Whatever has left the history becomes unknown.
    pub(crate) fn import_history(&mut self) {
        let digest = self.history_digest();
        // A later release writes the ledger without a digest.
        if !self.ledger.eras.is_empty() {
            self.ledger.history_digest.get_or_insert(digest);
        }
        if self.ledger.history_digest == Some(digest) {
            return;
        }

        let Ok(table) = self.timetable() else { return };
        self.ledger.begin_era(&self.policy);
        if self.history.len() - self.active_jobs().count() >= MAX_ENTRIES {
            let latest = self.history.iter().map(|entry| entry.at).max();
            self.ledger.horizon_ms = self.ledger.horizon_ms.max(latest);
        }
        let tables = self.ledger.tables();
        for run in self.manual.iter_mut().filter(|run| !run.is_extra && !tables.has(run.due_ms)) {
            let due = due_of_date(&table, run.due_ms);
            (run.due_ms, run.is_extra) = (due.unwrap_or(run.due_ms), due.is_none());
        }
        for at in 0..self.history.len() {
            let mut entry = self.history[at].clone();
            if entry.job.is_some() && !entry.is_extra && !tables.has(entry.due) {
                match self.due_time_meant(&table, &entry) {
                    Some(due) => (entry.due, entry.last_due) = (due, due),
                    None if entry.origin == RunOrigin::Manual => entry.is_extra = true,
                    None => self.ledger.horizon_ms = self.ledger.horizon_ms.max(Some(entry.at)),
                }
            }
            if entry.active_job().is_some() {
                self.history[at] = entry;
            } else {
                self.import_end(&table, entry);
            }
        }
        self.seal();
    }

    /// Returns the due time for which a run stands whose own time is none of the timetable.
    fn due_time_meant(&self, table: &Timetable, run: &ScheduleEntry) -> Option<u64> {
        if run.origin == RunOrigin::Manual {
            return due_of_date(table, run.due);
        }
        // The timetable was another, which is not known. It is taken to be daily unless the history shows otherwise.
        let date = table.date(run.due);
        let is_sibling = |other: &ScheduleEntry| {
            other.origin != RunOrigin::Manual
                && other.due != run.due
                && !table.is_due(other.due)
                && table.date(other.due) == date
        };
        only_due_time(table, &date).filter(|_| !self.history.iter().any(is_sibling))
    }

    fn import_end(&mut self, table: &Timetable, entry: ScheduleEntry) {
        // The history joins consecutive rejections, each of which is a failure.
        let due_times = match entry.reason {
            Some(SkipReason::Rejected) => {
                table.within(entry.due, entry.last_due).take(MAX_COUNTED as usize).collect()
            }
            _ => vec![entry.due],
        };
        for due in due_times {
            // A dismissal is newer than the history.
            let is_dismissed = self.ledger.mark_of(&self.ledger.tables(), due) == Some(Mark::Dismissed);
            if entry.outcome == ScheduleOutcome::Finished || !is_dismissed {
                self.note(&ScheduleEntry { due, ..entry.clone() });
            }
        }
    }
}

/// Returns the due time of a run by hand that has named a date, which 0.6.0 took to mean its midnight.
fn due_of_date(table: &Timetable, ms: u64) -> Option<u64> {
    only_due_time(table, &table.date(ms)).filter(|_| table.is_midnight(ms))
}

fn only_due_time(table: &Timetable, date: &str) -> Option<u64> {
    let [due] = table.on_date(date)?[..] else { return None };
    Some(due)
}
