//! Completes the ledger of a schedule that 0.6.0 has written, from its history. Every read of the record calls this.

use super::history::MAX_ENTRIES;
use crate::record::{Mark, RunOrigin, Schedule, ScheduleOutcome};

impl Schedule {
    /// Returns a digest of what the ledger follows: the timetable, and the runs and skips of the history.
    pub(super) fn history_digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.policy.cron.as_bytes()).update(self.policy.time_zone.as_bytes());
        for entry in &self.history {
            hasher.update(&entry.last_due.to_le_bytes()).update(&entry.at.to_le_bytes());
            hasher.update(&[u8::from(entry.active_job().is_some())]);
        }
        // 48 bits are exact in any reader of JSON.
        hasher.finalize().as_bytes()[..6].iter().fold(0, |digest, byte| (digest << 8) | u64::from(*byte))
    }

    /// Adds to the ledger what only the history has. Whatever has left the history becomes unknown.
    pub(crate) fn import_history(&mut self) {
        if self.ledger.history_digest == self.history_digest() {
            return;
        }
        let Ok(table) = self.timetable() else { return };
        self.ledger.begin_era(&self.policy);
        let ended = self.history.iter().filter(|entry| entry.active_job().is_none());
        if ended.clone().count() >= MAX_ENTRIES {
            self.ledger.horizon_ms =
                self.ledger.horizon_ms.max(self.history.iter().map(|entry| entry.at).max());
        }
        for mut entry in ended.cloned().collect::<Vec<_>>() {
            if !table.is_due(entry.due) && entry.job.is_some() && !entry.is_extra {
                // The timetable was another, or a run by hand has named a date, which meant its midnight.
                match table.on_date(&table.date(entry.due)).as_deref() {
                    Some(&[due]) if entry.origin != RunOrigin::Manual || table.is_midnight(entry.due) => {
                        entry.due = due
                    }
                    _ if entry.origin == RunOrigin::Manual => continue,
                    _ => self.ledger.horizon_ms = self.ledger.horizon_ms.max(Some(entry.at)),
                }
            }
            // A dismissal is newer than the history.
            let is_dismissed = self.ledger.mark_of(&self.ledger.tables(), entry.due) == Some(Mark::Dismissed);
            if entry.outcome == ScheduleOutcome::Finished || !is_dismissed {
                self.note(&table, &entry);
            }
        }
        self.seal();
    }
}
