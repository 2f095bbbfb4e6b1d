//! Tracks the stored values that watch events lack, so that only those which a watch receives are read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{Event, KeyValue, Revision};

use super::{LoadError, Source, access_for, in_memory, load};
use crate::version::Version;

/// The versions whose values are empty in events that were built without I/O.
#[derive(Clone, Default)]
pub struct Unloaded(BTreeMap<(Revision, Bytes), (Version, Source)>);

impl Unloaded {
    /// Converts a version for an event, and remembers it if its value is on disk.
    pub(crate) fn key_value(&mut self, version: &Version, source: &Source) -> Arc<KeyValue> {
        if let Some(version) = in_memory(source, version) {
            return version.to_key_value().into();
        }
        let kv = version.to_key_value();
        self.0.insert((kv.mod_revision, kv.key.clone()), (version.clone(), source.clone()));
        kv.into()
    }

    /// Returns the length of the value that `kv` lacks, or `None` if it is complete.
    pub fn lacks(&self, kv: &KeyValue) -> Option<usize> {
        self.get(kv).map(|(version, _)| version.content().value_len())
    }

    /// Returns true if `kv` lacks its value, and then lets `other` load it too.
    pub fn share(&self, kv: &KeyValue, other: &mut Self) -> bool {
        let Some(found) = self.get(kv) else { return false };
        other.0.insert((kv.mod_revision, kv.key.clone()), found.clone());
        true
    }

    fn get(&self, kv: &KeyValue) -> Option<&(Version, Source)> {
        if self.0.is_empty() || !kv.value.is_empty() {
            return None;
        }
        self.0.get(&(kv.mod_revision, kv.key.clone()))
    }

    /// Loads the values that `events` lack. Blocks.
    pub fn load(&self, events: &mut [Event]) -> Result<(), LoadError> {
        let all = events.iter().flat_map(|event| std::iter::once(&event.kv).chain(&event.prev));
        let access = access_for(all.filter_map(|kv| self.lacks(kv)).sum::<usize>() as u64)?;
        for kv in events.iter_mut().flat_map(|event| std::iter::once(&mut event.kv).chain(&mut event.prev)) {
            if let Some((version, source)) = self.get(kv) {
                *kv = load(source, version, access)?.to_key_value().into();
            }
        }
        Ok(())
    }
}

impl std::fmt::Debug for Unloaded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
