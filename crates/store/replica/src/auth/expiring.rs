//! Provides a map of bounded size whose entries expire, for state that remote callers can create.

use std::collections::HashMap;
use std::hash::Hash;

/// Maximum number of entries in one map. The largest entry type takes about 100 bytes.
pub(super) const CAPACITY: usize = 65_536;
/// Interval between two scans for expired entries, in milliseconds.
const SWEEP_INTERVAL_MS: u64 = 1_000;

/// Maps keys to a value and its expiry time, in milliseconds on the caller's clock.
pub(super) struct ExpiringMap<K, V> {
    entries: HashMap<K, (V, u64)>,
    swept_at: u64,
}

impl<K, V> Default for ExpiringMap<K, V> {
    fn default() -> Self {
        Self { entries: HashMap::new(), swept_at: 0 }
    }
}

impl<K: Hash + Eq, V> ExpiringMap<K, V> {
    /// Returns a value and its expiry time, unless it has expired.
    pub(super) fn get(&self, key: &K, now: u64) -> Option<&(V, u64)> {
        self.entries.get(key).filter(|(_, expires)| now < *expires)
    }

    /// Stores a value. A full map drops a new key rather than evict a live entry.
    pub(super) fn insert(&mut self, key: K, value: V, expires: u64, now: u64) {
        if let Some(entry) = self.entries.get_mut(&key) {
            *entry = (value, expires);
            return;
        }
        if now.abs_diff(self.swept_at) >= SWEEP_INTERVAL_MS {
            self.entries.retain(|_, (_, expires)| now < *expires);
            self.swept_at = now;
        }
        if self.entries.len() < CAPACITY {
            self.entries.insert(key, (value, expires));
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.entries.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_keeps_its_entries_and_accepts_new_ones_after_they_expire() {
        let mut map = ExpiringMap::default();
        (0..=CAPACITY).for_each(|key| map.insert(key, (), 5_000, 0));
        assert_eq!(map.entries.len(), CAPACITY);
        assert!(map.get(&0, 4_999).is_some() && map.get(&0, 5_000).is_none());
        map.insert(CAPACITY, (), 9_000, 5_000);
        assert_eq!(map.entries.len(), 1);
    }
}
