//! Records the versions that were written and freed since the last incremental checkpoint.
//!
//! Like the sweep that it follows, the journal is local to a replica and not part of the replicated state.

use std::sync::Arc;

use kv_types::Revision;

use crate::hash::{Sum, of_version};
use crate::snapshot::Snapshot;
use crate::version::{Version, VersionId};

/// Approximate bytes that a checkpoint stores for a version, beside its key and value.
const RECORD_OVERHEAD: u64 = 40;

/// The changes between two attempts to write a checkpoint.
#[derive(Default)]
struct Part {
    added: Vec<Version>,
    /// The sum of the hashes of `added`, computed when they were written.
    hash: Sum,
    added_bytes: u64,
    dropped: Vec<VersionId>,
    /// Bytes of the dropped versions that a checkpoint holds, and of those that none holds.
    saved_dropped_bytes: u64,
    unsaved_dropped_bytes: u64,
}

/// The changes since the last incremental checkpoint.
#[derive(Default)]
pub(crate) struct Journal {
    /// The parts that a checkpoint is writing, or failed to write.
    sealed: Vec<Arc<Part>>,
    open: Part,
    sealed_at: Revision,
    /// The revision of the last checkpoint. Without one, the next checkpoint holds all versions.
    saved_at: Option<Revision>,
}

/// What the next incremental checkpoint has to write and can free, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unsaved {
    /// True if it continues an earlier one. Otherwise it has all versions, and only `recent` applies.
    pub is_increment: bool,
    /// Versions that are in no checkpoint.
    pub added: u64,
    /// Versions that were written since the last checkpoint began.
    pub recent: u64,
    /// Versions of the last checkpoint that have been compacted since.
    pub dropped: u64,
}

impl Journal {
    /// Starts the journal of a state that was loaded from a checkpoint at `revision`.
    pub(crate) fn after(revision: Revision) -> Self {
        Self { saved_at: Some(revision), ..Self::default() }
    }

    pub(crate) fn add(&mut self, version: &Version, hash: u64, size: u64) {
        self.open.added.push(version.clone());
        self.open.hash.add(hash);
        self.open.added_bytes += size + RECORD_OVERHEAD;
    }

    pub(crate) fn drop_version(&mut self, version: &Version) {
        let bytes = version.content().size() + RECORD_OVERHEAD;
        self.open.dropped.push(version.id());
        if Some(version.mod_revision()) <= self.saved_at {
            self.open.saved_dropped_bytes += bytes;
        } else {
            self.open.unsaved_dropped_bytes += bytes;
        }
    }

    pub(crate) fn unsaved(&self) -> Unsaved {
        let sum =
            |of: fn(&Part) -> u64| self.sealed.iter().map(|part| of(part)).sum::<u64>() + of(&self.open);
        Unsaved {
            is_increment: self.saved_at.is_some(),
            added: sum(|part| part.added_bytes).saturating_sub(sum(|part| part.unsaved_dropped_bytes)),
            recent: self.open.added_bytes,
            dropped: sum(|part| part.saved_dropped_bytes),
        }
    }

    /// Returns all changes up to the state `now`, whose live versions have the hash `hash`.
    pub(crate) fn seal(&mut self, now: &Snapshot, hash: Sum) -> KeyChanges {
        let open = std::mem::take(&mut self.open);
        self.sealed_at = now.revision;
        if self.saved_at.is_none() {
            return KeyChanges(Scope::All(now.clone(), hash));
        }
        self.sealed.push(Arc::new(open));
        KeyChanges(Scope::Parts(self.sealed.clone()))
    }

    /// Forgets the changes that the last `seal` returned.
    pub(crate) fn mark_saved(&mut self) {
        self.sealed.clear();
        self.saved_at = Some(self.sealed_at);
        // This overestimates both figures by the versions that were written and dropped meanwhile.
        self.open.saved_dropped_bytes += std::mem::take(&mut self.open.unsaved_dropped_bytes);
    }
}

/// The changes that an incremental checkpoint has to write. Keep it until [`Core::mark_saved`](crate::Core::mark_saved)
/// has returned, so that its versions are not freed under the state's lock.
pub struct KeyChanges(Scope);

enum Scope {
    All(Snapshot, Sum),
    Parts(Vec<Arc<Part>>),
}

/// The difference between the versions of two checkpoints. Both lists are sorted by id.
pub struct Delta {
    /// True if `added` has all versions, and replaces those of the previous checkpoint.
    pub is_complete: bool,
    /// The versions to write.
    pub added: Vec<Version>,
    /// The versions of the previous checkpoint that are no longer needed.
    pub dropped: Vec<VersionId>,
}

impl KeyChanges {
    /// Computes the difference. Returns `None` if the versions do not match their hash, which indicates memory
    /// corruption or a bug.
    pub fn delta(&self) -> Option<Delta> {
        let (mut added, mut dropped) = (Vec::new(), Vec::new());
        match &self.0 {
            Scope::All(now, hash) => {
                let mut found = Sum::default();
                for (_, versions) in now.tree.ascend(None) {
                    added.extend(versions.retained(now.compact_revision).iter().map(with_id));
                    versions
                        .current()
                        .into_iter()
                        .for_each(|version| found.add(of_version(&version.content())));
                }
                (found == *hash).then_some(())?;
            }
            Scope::Parts(parts) => {
                for part in parts {
                    let mut found = Sum::default();
                    part.added.iter().for_each(|version| found.add(of_version(&version.content())));
                    (found == part.hash).then_some(())?;
                    added.extend(part.added.iter().map(with_id));
                    dropped.extend_from_slice(&part.dropped);
                }
            }
        }
        added.sort_by_key(|(id, _)| *id);
        dropped.sort_unstable();
        added.retain(|(id, _)| dropped.binary_search(id).is_err());
        let added = added.into_iter().map(|(_, version)| version.clone()).collect();
        Some(Delta { is_complete: matches!(self.0, Scope::All(..)), added, dropped })
    }
}

fn with_id(version: &Version) -> (VersionId, &Version) {
    (version.id(), version)
}
