//! Keeps the changes of each revision since the compact revision, for watches that start in the past.

use std::collections::VecDeque;

use meta_types::{Event, EventKind, Revision, RevisionEvents};
use smallvec::SmallVec;

use crate::version::Version;

/// One change of one key.
#[derive(Clone)]
pub(crate) struct Change {
    /// The version after the change; a tombstone if the key was deleted.
    pub(crate) now: Version,
    /// The previous version, if the key existed.
    pub(crate) before: Option<Version>,
}

impl Change {
    fn kind(&self) -> EventKind {
        if self.now.is_live() { EventKind::Put } else { EventKind::Delete }
    }

    /// Builds the watch event for this change.
    pub(crate) fn event(&self) -> Event {
        let prev = self.before.as_ref().map(|before| before.to_key_value().into());
        Event { kind: self.kind(), kv: self.now.to_key_value().into(), prev }
    }
}

/// All changes of one revision, in the order of its operations. Most revisions have one.
pub(crate) type Changes = SmallVec<[Change; 1]>;

/// The changes of consecutive revisions, oldest first.
#[derive(Default)]
pub(crate) struct History {
    /// The revision of `revisions[0]`.
    first: Revision,
    revisions: VecDeque<Changes>,
}

impl History {
    /// Builds a history from the changes of consecutive revisions, starting at `first`.
    pub(crate) fn new(first: Revision, revisions: Vec<Changes>) -> Self {
        Self { first, revisions: revisions.into() }
    }

    /// The oldest revision held.
    pub(crate) fn first(&self) -> Option<Revision> {
        (!self.revisions.is_empty()).then_some(self.first)
    }

    /// Adds the changes of the next revision.
    pub(crate) fn push(&mut self, revision: Revision, changes: Changes) {
        if self.revisions.is_empty() {
            self.first = revision;
        }
        debug_assert_eq!(self.first + self.revisions.len() as Revision, revision);
        self.revisions.push_back(changes);
    }

    pub(crate) fn pop(&mut self) -> Option<Changes> {
        self.first += 1;
        self.revisions.pop_front()
    }

    /// Releases spare capacity if less than a quarter is in use.
    pub(crate) fn shrink(&mut self) {
        if self.revisions.len() < self.revisions.capacity() / 4 {
            self.revisions.shrink_to(self.revisions.len() * 2);
        }
    }

    /// Iterates over the revisions from `from` on.
    pub(crate) fn from(&self, from: Revision) -> impl Iterator<Item = (Revision, &Changes)> {
        let skip = usize::try_from(from - self.first).unwrap_or(0).min(self.revisions.len());
        (self.first + skip as Revision..).zip(self.revisions.range(skip..))
    }
}

/// Builds the watch events of one revision.
pub(crate) fn events(revision: Revision, changes: &[Change]) -> RevisionEvents {
    RevisionEvents { revision, events: changes.iter().map(Change::event).collect() }
}

/// A revision that an entry wrote. Its events are built on demand, because most writes are not watched and building
/// them is about a quarter of the cost of applying a write.
#[derive(Clone)]
pub struct Written {
    revision: Revision,
    changes: Changes,
}

impl Written {
    pub(crate) fn new(revision: Revision, changes: Changes) -> Self {
        Self { revision, changes }
    }

    /// Returns the revision number.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the type of each change, and the size of the key and value after it.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (EventKind, u64)> {
        self.changes.iter().map(|change| (change.kind(), change.now.content().size()))
    }

    /// Builds the revision's watch events.
    pub fn events(&self) -> RevisionEvents {
        events(self.revision, &self.changes)
    }
}

impl std::fmt::Debug for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.events().fmt(f)
    }
}
