//! Keeps the changes of each revision since the compact revision, for watches that start in the past.

use std::collections::VecDeque;

use kv_types::{Event, EventKind, Revision, RevisionEvents};
use smallvec::SmallVec;

use crate::values::{Source, Unloaded, or_panic};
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

    pub(crate) fn revision(&self) -> Revision {
        self.now.mod_revision()
    }

    /// Builds the watch event for this change.
    pub(crate) fn event(&self, source: &Source, unloaded: &mut Unloaded) -> Event {
        let prev = self.before.as_ref().map(|before| unloaded.key_value(before, source));
        Event { kind: self.kind(), kv: unloaded.key_value(&self.now, source), prev }
    }
}

/// All changes of one revision, in the order of its operations. Most revisions have one.
pub(crate) type Changes = SmallVec<Change, 1>;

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

    /// Returns the changes of a revision; none if it is not held.
    pub(crate) fn changes(&self, revision: Revision) -> &[Change] {
        let changes = usize::try_from(revision - self.first).ok().and_then(|index| self.revisions.get(index));
        changes.map_or(&[], |changes| changes.as_slice())
    }

    /// Returns change number `sub` of a revision.
    pub(crate) fn change_mut(&mut self, revision: Revision, sub: u32) -> Option<&mut Change> {
        self.revisions.get_mut(usize::try_from(revision - self.first).ok()?)?.get_mut(sub as usize)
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

/// Loads the values that a revision's events lack. Blocks, and panics if one is unreadable.
pub(crate) fn completed(revision: RevisionEvents, unloaded: &Unloaded) -> RevisionEvents {
    let mut events = revision.events.to_vec();
    or_panic(unloaded.load(&mut events));
    RevisionEvents { revision: revision.revision, events: events.into() }
}

/// A revision that an entry wrote. Its events are built on demand, because most writes are not watched and building
/// them is about a quarter of the cost of applying a write.
#[derive(Clone)]
pub struct Written {
    revision: Revision,
    changes: Changes,
    /// `None` unless a previous version is stored.
    source: Source,
}

impl Written {
    pub(crate) fn new(revision: Revision, changes: Changes, source: &Source) -> Self {
        let is_stored = |change: &Change| change.before.as_ref().is_some_and(Version::is_stored);
        let source = source.as_ref().filter(|_| changes.iter().any(is_stored)).cloned();
        Self { revision, changes, source }
    }

    /// Returns the revision number.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the type of each change, and the size of the key and value after it.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (EventKind, u64)> {
        self.changes.iter().map(|change| (change.kind(), change.now.content().size()))
    }

    /// Builds the revision's watch events. Blocks on [stored values](crate#stored-values).
    pub fn events(&self) -> RevisionEvents {
        let mut unloaded = Unloaded::default();
        completed(self.events_in_memory(&mut unloaded), &unloaded)
    }

    /// Builds the revision's watch events without I/O, and adds the values that they lack to `unloaded`.
    pub fn events_in_memory(&self, unloaded: &mut Unloaded) -> RevisionEvents {
        let events = self.changes.iter().map(|change| change.event(&self.source, unloaded)).collect();
        RevisionEvents { revision: self.revision, events }
    }
}

impl std::fmt::Debug for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.events_in_memory(&mut Unloaded::default()).fmt(f)
    }
}
