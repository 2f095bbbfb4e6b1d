//! Records in steady time when a deployment's jobs have ended, from which a prune takes the age of their state.
//!
//! The dates of files would not do, because they are from the clock of the storage or of a TaskManager's host. The list is
//! bounded. A job whose entry was dropped counts from the next one, which only keeps its state longer.

use crate::names::JobId;
use crate::record::{Deployment, JobEnds};

const MAX_ENTRIES: usize = 24;

impl Deployment {
    /// Adds an entry if a job has ended since the last one.
    pub(super) fn note_job_ends(&mut self, steady_ms: u64) {
        let sequence = |job: Option<&JobId>| self.sequence_of(job?.as_str());
        let mut live = sequence(self.job());
        let mut through = sequence(self.next_job()).map_or(self.sequence, |next| next - 1);
        if live.take_if(|live| *live == through).is_some() {
            through -= 1;
        }
        let mut entries = self.job_ends.clone();
        let is_known =
            entries.last().map_or(through == 0, |last| (last.through, last.live) == (through, live));
        if is_known || !self.has_application() {
            return;
        }
        // Steady time starts again after a restore from etcd's format.
        entries.retain(|entry| entry.steady_ms <= steady_ms);
        entries.push(JobEnds { through, live, steady_ms, extra: Default::default() });
        if entries.len() > MAX_ENTRIES {
            // The jobs between an entry's neighbours then count from the later one. So drop the entry whose neighbours'
            // ages have the smallest ratio, which leaves the entries further apart the older they are.
            let age_ms = |index: usize| steady_ms - entries[index].steady_ms + 1;
            let closest = (1..MAX_ENTRIES).min_by_key(|index| age_ms(index - 1) * 1000 / age_ms(index + 1));
            entries.remove(closest.unwrap_or(1));
        }
        self.job_ends = entries;
    }

    /// Returns for how long a job has at least been over.
    pub(crate) fn ended_for_ms(&self, job: &str, steady_ms: u64) -> u64 {
        let Some(sequence) = self.sequence_of(job) else { return 0 };
        let entry = self.job_ends.iter().find(|it| sequence <= it.through && it.live != Some(sequence));
        entry.map_or(0, |entry| steady_ms.saturating_sub(entry.steady_ms))
    }
}
