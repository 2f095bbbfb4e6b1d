//! Counts the attempts that a release without a job's log has discarded from the record.

use crate::record::Job;
use crate::record::jobs::log::Entry;

/// The packages were fetched, the attempt started, and it ended.
const EVENTS_PER_ATTEMPT: u64 = 3;

impl Job {
    /// Extends the log of a job that was just decoded, so that it covers every attempt before the oldest one in the record.
    pub(super) fn log_discarded_attempts(&mut self) {
        let Some(oldest) = self.attempts.first() else { return };
        let last_discarded = oldest.number.saturating_sub(1);
        let log = &mut self.history;
        if last_discarded > log.started {
            log.entries.push(Entry::Dropped(EVENTS_PER_ATTEMPT * u64::from(last_discarded - log.started)));
            log.started = last_discarded;
        }
    }
}
