//! Indexes the live work of a watch cache by admission time and by facet, in memory.
//!
//! The store indexes only ended jobs, so that a submission writes few keys. With this index, a page costs as much beside a
//! long queue as beside a short one. Only lists update it, each with the records that have changed since the previous one.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use kv_client::{Stored, TypedKey};
use kv_types::KeyValue;

use super::filter::possible_facets;
use super::record_set::{RunHead, head};
use crate::index::Facet;
use crate::keys::{JobCancelKey, JobKey, RunKey};
use crate::parsed::{Changes, Parsed};
use crate::record::Job;
use crate::view::View;

/// The admission time and the key of a record.
type Entry = (u64, Bytes);

/// A set of records that a list can start from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Runs,
    Jobs(Facet),
}

/// Follows the successive views of a watch cache of [`crate::live`] work.
#[derive(Default)]
pub struct LiveIndex {
    work: IndexedWork,
    /// The admission time and the groups of each indexed record, which locate its entries when it changes.
    indexed: HashMap<Bytes, (u64, Vec<Group>)>,
    runs: Changes<RunKey>,
    jobs: Changes<JobKey>,
    cancels: Changes<JobCancelKey>,
}

/// A view of live work with its index. It is cheap to clone, and later updates do not affect it.
#[derive(Debug, Clone, Default)]
pub struct IndexedWork {
    pub(super) view: View,
    groups: OrdMap<Group, OrdSet<Entry>>,
    unreadable: OrdSet<Bytes>,
}

impl LiveIndex {
    /// Updates the index to `view`. A job that `parsed` has at the same revision is not parsed again.
    pub fn at(&mut self, view: &View, parsed: &Parsed<JobKey>) -> IndexedWork {
        self.work.view = view.clone();
        for (key, _) in self.runs.keys_since(view) {
            self.replace(&key, |kv| Some((head::<RunHead>(kv)?.accepted_at_ms, vec![Group::Runs])));
        }
        let mut jobs = BTreeSet::from_iter(self.jobs.keys_since(view).into_iter().map(|(key, _)| key.job));
        jobs.extend(self.cancels.keys_since(view).into_iter().map(|(key, _)| key.job));
        for id in jobs {
            let key = JobKey::new(&id);
            let is_cancelling = view.snapshot().get(JobCancelKey::new(&id).encode().as_bytes()).is_some();
            self.replace(&key, |kv| {
                let known = parsed.get(&key).filter(|job| job.mod_revision == kv.mod_revision).cloned();
                let job = known.or_else(|| Stored::<Job>::read(kv).ok().map(Arc::new))?;
                let mut facets = possible_facets(&job, is_cancelling);
                facets.insert(Facet::All);
                Some((job.admitted_at_ms, facets.into_iter().map(Group::Jobs).collect()))
            });
        }
        self.work.clone()
    }

    /// Replaces the entries of a record. `locate` returns its admission time and its groups, or `None` if it is unreadable.
    fn replace(&mut self, key: &impl TypedKey, locate: impl FnOnce(&KeyValue) -> Option<(u64, Vec<Group>)>) {
        let (key, IndexedWork { view, groups, unreadable }) = (Bytes::from(key.encode()), &mut self.work);
        unreadable.remove(&key);
        let (at_ms, previous) = self.indexed.remove(&key).unwrap_or_default();
        for group in previous {
            let Some(entries) = groups.get_mut(&group) else { continue };
            entries.remove(&(at_ms, key.clone()));
            if entries.is_empty() {
                groups.remove(&group);
            }
        }
        let Some(kv) = view.snapshot().get(&key) else { return };
        let Some((at_ms, current)) = locate(kv) else {
            unreadable.insert(key);
            return;
        };
        for group in &current {
            groups.entry(group.clone()).or_default().insert((at_ms, key.clone()));
        }
        self.indexed.insert(key, (at_ms, current));
    }
}

impl IndexedWork {
    /// Selects the records that are in all of `groups`, and were admitted within `window`. No group selects no record.
    pub(super) fn select(&self, groups: &[Group], window: Range<u64>) -> Selected {
        let entries = |group: &Group| self.groups.get(group).cloned().unwrap_or_default();
        let mut groups: Vec<OrdSet<Entry>> = groups.iter().map(entries).collect();
        groups.sort_by_key(OrdSet::len);
        Selected { groups, window }
    }

    /// Iterates over the unreadable records with this prefix.
    pub(super) fn unreadable(&self, prefix: &'static str) -> impl Iterator<Item = &Arc<KeyValue>> {
        let keys = self.unreadable.iter().filter(move |key| key.starts_with(prefix.as_bytes()));
        keys.filter_map(|key| self.view.snapshot().get(key))
    }
}

/// The selected records that are not taken yet.
#[derive(Default)]
pub(super) struct Selected {
    /// The smallest comes first.
    groups: Vec<OrdSet<Entry>>,
    window: Range<u64>,
}

impl Selected {
    pub(super) fn is_done(&self) -> bool {
        self.groups.is_empty() || self.window.is_empty()
    }

    /// Removes the `wanted` newest records, and the others of the last one's millisecond.
    pub(super) fn take(&mut self, wanted: usize) -> Vec<Entry> {
        let mut taken: Vec<Entry> = Vec::new();
        if self.is_done() {
            return taken;
        }
        let rest: Range<Entry> = (self.window.start, Bytes::new())..(self.window.end, Bytes::new());
        self.window.end = self.window.start;
        for entry in self.groups[0].range::<_, Entry>(rest).rev() {
            if taken.len() >= wanted && taken.last().is_some_and(|last| last.0 != entry.0) {
                self.window.end = entry.0 + 1;
                break;
            }
            if self.groups[1..].iter().all(|group| group.contains(entry)) {
                taken.push(entry.clone());
            }
        }
        taken
    }
}
