//! Finds the past events of a key range, for a watch that starts in the past or has fallen behind.
//!
//! The tree keeps each key's versions in revision order, so it is an index of the history that costs a write nothing. A
//! range with few keys merges the versions of those keys, and visits no event of another key. A range with many keys scans the
//! history instead, because merging would visit all its keys for each page.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use kv_types::{Event, KeyRange, Rejection, Revision, RevisionEvents};

use crate::history::Change;
use crate::keyspace::Keyspace;
use crate::tree_key::TreeKey;
use crate::values::Unloaded;
use crate::version::Version;

/// A page visits about this many changes or keys for each event that it may return. Writes wait meanwhile.
const VISITS_PER_EVENT: usize = 32;

/// The events of a key range in consecutive revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPage {
    /// The revisions that have events in the range, each with all of those.
    pub revisions: Vec<RevisionEvents>,
    /// The page lacks no event up to this revision.
    pub last: Revision,
}

/// A [`HistoryPage`] whose events are not built yet.
struct Selection<'a> {
    changes: Vec<&'a Change>,
    last: Revision,
}

impl Keyspace {
    /// Returns the events of `range` from revision `from` on: at most `max` of them, or else one whole revision.
    pub(crate) fn history(
        &self,
        range: &KeyRange,
        from: Revision,
        max: usize,
        unloaded: &mut Unloaded,
    ) -> Result<HistoryPage, Rejection> {
        self.check_retained(from)?;
        let Selection { changes, last } = self.select(range, from, max);
        let revisions = changes.chunk_by(|a, b| a.revision() == b.revision()).map(|changes| RevisionEvents {
            revision: changes[0].revision(),
            events: changes.iter().map(|change| self.event(change, unloaded)).collect(),
        });
        Ok(HistoryPage { revisions: revisions.collect(), last })
    }

    /// Returns the events at `positions` among all events of `revision`, as far as it has them.
    pub(crate) fn events_of(
        &self,
        revision: Revision,
        positions: Range<usize>,
        unloaded: &mut Unloaded,
    ) -> Result<Vec<Event>, Rejection> {
        self.check_retained(revision)?;
        let changes = self.history.changes(revision).get(positions.start..).unwrap_or_default();
        Ok(changes.iter().take(positions.len()).map(|change| self.event(change, unloaded)).collect())
    }

    fn check_retained(&self, revision: Revision) -> Result<(), Rejection> {
        if revision < self.now.compact_revision {
            return Err(Rejection::Compacted { compact_revision: self.now.compact_revision() });
        }
        Ok(())
    }

    fn event(&self, change: &Change, unloaded: &mut Unloaded) -> Event {
        if change.revision() == self.now.compact_revision {
            // The previous version has been compacted.
            return Change { now: change.now.clone(), before: None }.event(&self.now.source, unloaded);
        }
        change.event(&self.now.source, unloaded)
    }

    fn select(&self, range: &KeyRange, from: Revision, max: usize) -> Selection<'_> {
        if let Some(merged) = self.merge(range, from, max, max) {
            return merged;
        }
        let max_visits = max.saturating_mul(VISITS_PER_EVENT);
        let scanned = self.scan(range, from, max, max_visits);
        if !scanned.changes.is_empty() || scanned.last == self.now.revision {
            return scanned;
        }
        // The range changes so rarely that visiting its keys costs less than scanning on.
        self.merge(range, scanned.last + 1, max, max_visits).unwrap_or(scanned)
    }

    /// Merges the versions of the range's keys. Returns `None` if it has more than `max_keys`, counting deleted ones.
    fn merge(&self, range: &KeyRange, from: Revision, max: usize, max_keys: usize) -> Option<Selection<'_>> {
        if self.now.count(range) as usize > max_keys {
            return None;
        }
        let keys = self.now.tree.ascend(Some(&TreeKey::from(&range.key)));
        let mut keys = keys.take_while(|(key, _)| range.contains(key));
        let lists = keys.by_ref().take(max_keys).map(|(_, versions)| versions.since(from));
        let mut lists: Vec<&[Version]> = lists.filter(|list| !list.is_empty()).collect();
        if keys.next().is_some() {
            return None;
        }
        let head = |index: usize, list: &[Version]| {
            let content = list.first()?.content();
            Some(Reverse((content.mod_revision, content.sub, index)))
        };
        let mut heads: BinaryHeap<_> =
            lists.iter().enumerate().filter_map(|(index, list)| head(index, list)).collect();
        let positions = std::iter::from_fn(|| {
            let Reverse((revision, sub, index)) = heads.pop()?;
            lists[index] = &lists[index][1..];
            heads.extend(head(index, lists[index]));
            Some((revision, sub as usize))
        });
        // A restored or salvaged version has no change.
        let changes = positions.filter_map(|(revision, sub)| self.history.changes(revision).get(sub));
        Some(whole_revisions(changes, max, self.now.revision))
    }

    /// Filters the history by key, and stops after the revision in which it has visited `max_visits` changes.
    fn scan(&self, range: &KeyRange, from: Revision, max: usize, max_visits: usize) -> Selection<'_> {
        let (mut visits, mut last_visited) = (0, self.now.revision);
        let revisions = self.history.from(from).take_while(|(revision, changes)| {
            if visits > max_visits {
                last_visited = revision - 1;
                return false;
            }
            visits += changes.len();
            true
        });
        let changes = revisions.flat_map(|(_, changes)| changes.iter());
        let changes = changes.filter(|change| range.contains(change.now.content().key));
        let Selection { changes, last } = whole_revisions(changes, max, self.now.revision);
        Selection { changes, last: last.min(last_visited) }
    }
}

/// Takes the first revisions that have at most `max` changes together, and at least one. `changes` ends at revision `last`.
fn whole_revisions<'a>(
    changes: impl Iterator<Item = &'a Change>,
    max: usize,
    last: Revision,
) -> Selection<'a> {
    let mut taken: Vec<&Change> = Vec::new();
    let mut revision_start = 0;
    for change in changes {
        if taken.last().is_some_and(|previous| previous.revision() != change.revision()) {
            revision_start = taken.len();
        }
        if revision_start > 0 && taken.len() >= max {
            taken.truncate(revision_start);
            return Selection { changes: taken, last: change.revision() - 1 };
        }
        taken.push(change);
    }
    Selection { changes: taken, last }
}
