//! Keeps the versions of one key, oldest first: the puts and tombstones above the compact revision, and the version
//! that was current at it.

use kv_types::Revision;
use smallvec::SmallVec;

use crate::tree::Weigh;
use crate::version::Version;

/// The versions of one key, by strictly ascending mod revision. Never empty while it is in the tree.
#[derive(Clone, Default)]
pub(crate) struct KeyVersions(SmallVec<Version, 2>);

impl KeyVersions {
    pub(crate) fn new(first: Version) -> Self {
        Self(SmallVec::from_iter([first]))
    }

    /// The newest version or tombstone.
    pub(crate) fn newest(&self) -> Option<&Version> {
        self.0.last()
    }

    /// The newest version, if the key is live.
    pub(crate) fn current(&self) -> Option<&Version> {
        self.0.last().filter(|version| version.is_live())
    }

    /// The version that was current at `revision`, if the key was live then.
    pub(crate) fn at(&self, revision: Revision) -> Option<&Version> {
        let next = self.0.partition_point(|version| version.mod_revision() <= revision);
        self.0[..next].last().filter(|version| version.is_live())
    }

    /// The version or tombstone that `revision` wrote.
    pub(crate) fn written_at(&self, revision: Revision) -> Option<&Version> {
        self.0.get(self.0.binary_search_by_key(&revision, Version::mod_revision).ok()?)
    }

    /// The versions and tombstones that were written at `revision` or later.
    pub(crate) fn since(&self, revision: Revision) -> &[Version] {
        &self.0[self.0.partition_point(|version| version.mod_revision() < revision)..]
    }

    pub(crate) fn push(&mut self, version: Version) {
        debug_assert!(self.0.last().is_none_or(|last| last.mod_revision() < version.mod_revision()));
        self.0.push(version);
    }

    /// Replaces the version of the same revision, if there is one. Returns the revision of the version after it.
    pub(crate) fn replace(&mut self, version: &Version) -> Option<Revision> {
        let index = self.0.binary_search_by_key(&version.mod_revision(), Version::mod_revision).ok()?;
        self.0[index] = version.clone();
        self.0.get(index + 1).map(Version::mod_revision)
    }

    /// Returns the versions that a compaction at `compact` keeps: all later ones, and the one that was current at it.
    /// An earlier tombstone is dropped. One exactly at `compact` is kept, because a watch from there must see it.
    pub(crate) fn retained(&self, compact: Revision) -> &[Version] {
        let next = self.0.partition_point(|version| version.mod_revision() <= compact);
        let Some(current) = next.checked_sub(1) else { return &self.0 };
        let version = self.0[current].content();
        let gone = !version.is_live() && version.mod_revision < compact;
        &self.0[current + usize::from(gone)..]
    }

    /// Drops the versions that `retained` excludes, passing each to `dropped`. Returns true if none remain.
    pub(crate) fn compact(&mut self, compact: Revision, mut dropped: impl FnMut(&Version)) -> bool {
        let drop = self.0.len() - self.retained(compact).len();
        self.0.drain(..drop).for_each(|version| dropped(&version));
        if self.0.is_empty() {
            return true;
        }
        if drop > 0 {
            self.0.shrink_to_fit();
        }
        false
    }
}

impl Weigh for KeyVersions {
    fn weight(&self) -> u64 {
        u64::from(self.current().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_versions_need_no_memory_beside_the_node() {
        assert_eq!(size_of::<KeyVersions>(), 3 * size_of::<usize>());
    }
}
