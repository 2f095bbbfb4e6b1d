//! Reconstructs a replica's log from its reported changes, including which entries would survive a power cut.
//! An `EntryMark` (`mark`) stands for one entry: its index, its term and the checksum of its payload.

use std::collections::VecDeque;

use super::view::{EntryMark, LogChange};

#[derive(Debug, Clone, Default)]
pub(crate) struct LogMirror {
    purged_index: u64,
    purged_term: u64,
    entries: VecDeque<EntryMark>,
    durable_index: u64,
    /// True from the time that an injected fault corrupts the log's files until the replica restarts.
    is_damaged: bool,
    /// The log as it was before each injected damage. An entry that was durable then still counts towards a quorum.
    before_damage: Vec<LogMirror>,
}

/// An entry that was appended or recovered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AppendedEntry {
    pub mark: EntryMark,
    pub prev_term: u64, // The term of the preceding entry, or 0 if there is none.
}

/// What one step's changes did to a log, for the invariants to check.
#[derive(Debug, Default)]
pub(crate) struct LogEffects {
    pub appended: Vec<AppendedEntry>,
    pub truncated_from: Option<u64>, // The lowest truncated index.
    /// The first durable index that is missing after a restart.
    pub first_lost: Option<u64>,
    /// Describes an impossible change, such as an append that leaves a gap.
    pub illegal_change: Option<String>,
}

impl LogMirror {
    /// Returns the last index, or the purged index if the log is empty.
    pub(crate) fn last(&self) -> u64 {
        self.entries.back().map_or(self.purged_index, |last| last.index)
    }

    pub(crate) fn purged(&self) -> u64 {
        self.purged_index
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryMark> {
        let first = self.entries.front()?.index;
        let offset = usize::try_from(index.checked_sub(first)?).ok()?;
        self.entries.get(offset).copied()
    }

    /// The term at an index; 0 at index 0.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.purged_index {
            return Some(self.purged_term);
        }
        self.get(index).map(|mark| mark.term)
    }

    /// True if the entry is in the log, or was purged into a checkpoint.
    pub(crate) fn covers(&self, mark: EntryMark) -> bool {
        mark.index <= self.purged_index || self.get(mark.index) == Some(mark)
    }

    /// Like [`Self::covers`], but counts only what would survive a power cut.
    pub(crate) fn covers_durably(&self, mark: EntryMark) -> bool {
        mark.index <= self.purged_index
            || (mark.index <= self.durable_index && self.get(mark.index) == Some(mark))
            || self.before_damage.iter().any(|before| before.covers_durably(mark))
    }

    pub(crate) fn apply(&mut self, change: &LogChange, effects: &mut LogEffects) {
        match change {
            LogChange::Appended(mark) => self.append(*mark, effects),
            LogChange::Durable { up_to } => {
                self.durable_index = self.durable_index.max((*up_to).min(self.last()))
            }
            LogChange::Truncated { from } => self.truncate(*from, effects),
            LogChange::Purged { up_to, term } => self.purge(*up_to, *term),
            LogChange::Stopped => {}
            LogChange::Damaged => self.is_damaged = true,
            LogChange::Found { purged, entries } => self.recover(*purged, entries, effects),
        }
    }

    fn append(&mut self, mark: EntryMark, effects: &mut LogEffects) {
        if mark.index != self.last() + 1 {
            effects.illegal_change = Some(format!("entry {} appended after {}", mark.index, self.last()));
            return;
        }
        let prev_term = self.term_at(self.last()).unwrap_or(0);
        self.entries.push_back(mark);
        effects.appended.push(AppendedEntry { mark, prev_term });
    }

    fn truncate(&mut self, from: u64, effects: &mut LogEffects) {
        if from <= self.purged_index {
            effects.illegal_change =
                Some(format!("truncated from {from}, but purged up to {}", self.purged_index));
            return;
        }
        if from > self.last() {
            return;
        }
        while self.entries.back().is_some_and(|last| last.index >= from) {
            self.entries.pop_back();
        }
        self.durable_index = self.durable_index.min(self.last());
        effects.truncated_from = Some(effects.truncated_from.map_or(from, |earlier| earlier.min(from)));
    }

    fn purge(&mut self, up_to: u64, term: u64) {
        if up_to <= self.purged_index {
            return;
        }
        while self.entries.front().is_some_and(|first| first.index <= up_to) {
            self.entries.pop_front();
        }
        self.purged_index = up_to;
        self.purged_term = term;
        self.durable_index = self.durable_index.max(up_to);
    }

    /// Replaces the log with what a restarted replica found on its disk. `purged` is (index, term).
    fn recover(&mut self, purged: (u64, u64), entries: &[EntryMark], effects: &mut LogEffects) {
        let mut previous = std::mem::take(self);
        self.before_damage = std::mem::take(&mut previous.before_damage);
        (self.purged_index, self.purged_term) = purged;
        for mark in entries {
            self.append(*mark, effects);
        }
        self.durable_index = self.last();
        // A damaged log may lose durable entries, so no loss is reported for it.
        if previous.is_damaged {
            return self.before_damage.push(previous);
        }
        let durable_entries = previous.entries.iter().filter(|mark| mark.index <= previous.durable_index);
        effects.first_lost = durable_entries.copied().find(|mark| !self.covers(*mark)).map(|mark| mark.index);
        if self.purged_index < previous.purged_index {
            effects.first_lost = Some(previous.purged_index);
        }
    }
}
