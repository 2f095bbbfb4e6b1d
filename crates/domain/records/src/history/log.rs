//! Keeps the events that a job's fields no longer show, in the field `history` of its record.
//!
//! The stored log is a prefix of the job's history. [`Log::catch_up`] derives the rest from the fields. A writer
//! stores a longer prefix only if its write would otherwise lose an event or its time.

use super::AttemptOutcome;
use super::attempt_end::{led_to, one_line};
use crate::record::jobs::log::{AttemptEnd, Entry, Log};
use crate::record::jobs::wait_reason::fingerprint;
use crate::record::{Attempt, Job, Placed};
use crate::stored::UnknownFields;

/// The number of entries that a log keeps from its start.
const KEPT_FIRST: usize = 16;
/// The number of entries that a log keeps from its end.
const KEPT_LAST: usize = 48;

impl Entry {
    /// Returns the number of events of a timeline that the entry stands for.
    fn events(&self) -> u64 {
        match self {
            Self::Dropped(count) => *count,
            // The packages were fetched, and the attempt started.
            Self::Start { .. } => 2,
            Self::Wait { .. } | Self::Place { .. } | Self::Create { .. } | Self::End { .. } => 1,
            Self::Unknown(_) => 0,
        }
    }
}

/// Updates the log of `after`, which replaces `before` at `now_ms`. Pass 0 if the time is unknown.
pub(crate) fn record(before: &Job, after: &mut Job, now_ms: u64) {
    Log::before_write(before, now_ms).store(after, now_ms);
}

/// Like [`record`], for a write that ends a job without its owner. An attempt that was still open is lost.
pub(crate) fn record_ownerless_end(before: &Job, after: &mut Job, now_ms: u64) {
    let mut log = Log::before_write(before, now_ms);
    if let Some(last) = before.attempts.last() {
        log.end(last, now_ms, AttemptEnd::bare(AttemptOutcome::Lost));
    }
    log.store(after, now_ms);
}

/// Returns when and how an attempt has ended, if the log says so. The time is 0 if it is unknown.
pub(crate) fn end_of(job: &Job, attempt: &Attempt) -> Option<(u64, AttemptEnd)> {
    Log::of(job).entries.into_iter().rev().find_map(|entry| match entry {
        Entry::End { at, attempt: number, how, .. } if number == attempt.number => Some((at, how)),
        _ => None,
    })
}

impl Log {
    /// Returns the whole log of a job.
    pub(super) fn of(job: &Job) -> Self {
        job.history.clone().catch_up(job, 0, 0)
    }

    /// Returns the whole log of a job that is about to be replaced. An end whose time is unknown gets that of this write.
    fn before_write(before: &Job, now_ms: u64) -> Self {
        before.history.clone().catch_up(before, now_ms, 0)
    }

    fn store(self, after: &mut Job, now_ms: u64) {
        let log = self.catch_up(after, now_ms, now_ms);
        if log.entries != Self::of(after).entries {
            after.history = log;
        }
    }

    /// Appends the events that the job's fields show and the log does not cover. The fields have no time for the end
    /// of an attempt or the start of a wait, so the caller provides them.
    fn catch_up(mut self, job: &Job, ended_at_ms: u64, waiting_since_ms: u64) -> Self {
        let mut placed = job.placed.as_ref();
        for (index, attempt) in job.attempts.iter().enumerate() {
            let next_start = job.attempts.get(index + 1).map(|next| next.started_at_ms);
            if next_start.is_none()
                && let Some(placed) = placed.take_if(|placed| led_to(job, placed, attempt))
            {
                self.place(placed);
            }
            self.start(attempt);
            self.create(job.created_at_ms.filter(|at| next_start.is_none_or(|next| *at < next)));
            if attempt.number > self.ended
                && let Some(how) = AttemptEnd::of(job, attempt)
            {
                if how.outcome == AttemptOutcome::Stopped && !how.text.is_empty() {
                    // The reason for the release is also the wait reason. One event shows it.
                    self.waiting = job.waiting.as_deref().map(wait_fingerprint);
                }
                let is_final =
                    next_start.is_none() && placed.is_none() && job.released_epoch < Some(attempt.epoch);
                let at = job.ended_at_ms.filter(|_| is_final).unwrap_or(ended_at_ms);
                self.end(attempt, at, how);
            }
        }
        match placed {
            Some(placed) => self.place(placed),
            None if job.placed.is_none() => self.placed = None,
            None => {}
        }
        self.wait(job.waiting.as_deref(), waiting_since_ms);
        self.trim();
        self
    }

    fn place(&mut self, placed: &Placed) {
        let fingerprint = fingerprint(placed.node.bytes().chain(placed.at_ms.to_le_bytes()));
        if self.placed.replace(fingerprint) != Some(fingerprint) {
            self.entries.push(Entry::Place {
                at: placed.at_ms,
                node: placed.node.clone(),
                extra: UnknownFields::NONE,
            });
        }
    }

    fn start(&mut self, attempt: &Attempt) {
        if attempt.number <= self.started {
            return;
        }
        self.started = attempt.number;
        self.entries.push(Entry::Start {
            at: attempt.started_at_ms,
            attempt: attempt.number,
            node: attempt.owner.node.clone(),
            epoch: attempt.epoch,
            extra: UnknownFields::NONE,
        });
    }

    fn create(&mut self, at: Option<u64>) {
        if let Some(at) = at.filter(|_| !self.created) {
            self.created = true;
            self.entries.push(Entry::Create { at, extra: UnknownFields::NONE });
        }
    }

    fn end(&mut self, attempt: &Attempt, at: u64, how: AttemptEnd) {
        if attempt.number > self.ended {
            self.ended = attempt.number;
            self.entries.push(Entry::End {
                at,
                attempt: attempt.number,
                node: attempt.owner.node.clone(),
                how,
                extra: UnknownFields::NONE,
            });
        }
    }

    fn wait(&mut self, reason: Option<&str>, at: u64) {
        let previous = std::mem::replace(&mut self.waiting, reason.map(wait_fingerprint));
        if let Some(reason) = reason.filter(|_| previous != self.waiting) {
            self.entries.push(Entry::Wait { at, reason: one_line(reason), extra: UnknownFields::NONE });
        }
    }

    /// Replaces the middle of a long log with one entry that counts its events.
    fn trim(&mut self) {
        if self.entries.len() > KEPT_FIRST + 1 + KEPT_LAST {
            let middle = KEPT_FIRST..self.entries.len() - KEPT_LAST;
            let dropped = self.entries.drain(middle).map(|entry| entry.events()).fold(0, u64::saturating_add);
            self.entries.insert(KEPT_FIRST, Entry::Dropped(dropped));
        }
    }
}

/// Ignores digits, so that a wait continues while a count in its reason changes, such as the number of free slots.
fn wait_fingerprint(reason: &str) -> u32 {
    fingerprint(reason.bytes().filter(|byte| !byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::record::WaitReason;

    #[test]
    fn an_event_of_a_later_release_stays_in_a_growing_log() {
        let mut stored: Value =
            serde_json::from_str(include_str!("../../testdata/job-with-history.json")).unwrap();
        let event = json!({ "preempt": { "at": 1 } });
        stored["history"] = json!({ "entries": [event] });
        let before: Job = serde_json::from_value(stored).unwrap();
        let mut after = Job { waiting: Some(WaitReason::other("another reason")), ..before.clone() };
        record(&before, &mut after, 20);
        assert_ne!(after.history, before.history);
        assert_eq!(json!(after.history)["entries"][0], event);
    }
}
