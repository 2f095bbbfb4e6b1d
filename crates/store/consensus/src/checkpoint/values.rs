//! Reads stored values from their tables, through a cache, and reports tables that turn out to be damaged.

use std::sync::Arc;

use hashlink::LruCache;
use parking_lot::Mutex;
use raft_storage::table::TableError;
use state_machine::{Access, LoadError, ValueSource, Version, VersionId};

use super::damage::{Damage, describe};
use super::readers::PinnedTables;

/// Approximate memory that a cached version takes beside its bytes.
const ENTRY_OVERHEAD: u64 = 96;

/// Keeps the most recently written or read values in memory.
pub(crate) struct Cache {
    max_bytes: u64,
    /// The versions, and the memory that they take.
    entries: Mutex<(LruCache<VersionId, Version>, u64)>,
}

impl Cache {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, entries: Mutex::new((LruCache::new_unbounded(), 0)) }
    }

    pub(crate) fn insert(&self, version: Version) {
        let size = |version: &Version| version.as_ref().len() as u64 + ENTRY_OVERHEAD;
        let (versions, bytes) = &mut *self.entries.lock();
        *bytes += size(&version);
        *bytes -= versions.insert(version.id(), version).as_ref().map_or(0, size);
        while *bytes > self.max_bytes
            && let Some((_, oldest)) = versions.remove_lru()
        {
            *bytes -= size(&oldest);
        }
    }

    pub(crate) fn get(&self, id: VersionId) -> Option<Version> {
        self.entries.lock().0.get(&id).cloned()
    }

    /// Returns the memory in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.lock().1
    }
}

/// The values of one checkpoint.
pub(crate) struct StoredValues {
    pub(crate) set: Arc<PinnedTables>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) damage: Arc<Damage>,
}

impl ValueSource for StoredValues {
    fn cached(&self, stored: &Version) -> Option<Version> {
        self.cache.get(stored.id())
    }

    fn load(&self, stored: &Version, access: Access) -> Result<Version, LoadError> {
        let id @ (revision, _) = stored.id();
        let no_table = || LoadError::Unreadable(format!("no file has the value of revision {revision}"));
        let (set, is_released) = self.set.get();
        let (table, index) =
            set.find(id).ok_or_else(|| if is_released { LoadError::Removed } else { no_table() })?;
        let foreign = || table.damaged("it has another value");
        let read = table.read(&[index]).and_then(|value| stored.with_value(&value[0]).ok_or_else(foreign));
        let version = read.or_else(|error| self.damage.held(id).ok_or(error)).map_err(|mut error| {
            if let TableError::Damaged { what, .. } = &mut error {
                *what += &format!(" ({})", describe(stored));
            }
            self.damage.report_record(id, &error);
            LoadError::Unreadable(error.to_string())
        })?;
        if access == Access::Random {
            self.cache.insert(version.clone());
        }
        Ok(version)
    }
}
