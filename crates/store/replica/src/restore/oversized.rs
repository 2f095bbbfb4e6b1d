//! Finds the versions in etcd's data that are too large to store, and the compaction that leaves them out.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::limits::MAX_ENCODED_BYTES;
use kv_types::{KeyValue, Revision};

/// Maximum size of a key with its value. It must fit in one record of a checkpoint.
pub(super) const MAX_VERSION_BYTES: usize = MAX_ENCODED_BYTES - (1 << 20);

/// The oversized versions among those seen so far.
#[derive(Default)]
pub(super) struct Oversized {
    /// The size of each key whose newest version is oversized.
    current: BTreeMap<Bytes, usize>,
    /// The last revision that replaced or deleted an oversized version; 0 if none did.
    pub(super) replaced_at: Revision,
}

impl Oversized {
    /// Takes the next version, and drops its value if it is oversized. A state with such a version is correct only if
    /// it is compacted at [`Self::replaced_at`].
    pub(super) fn filter(&mut self, mut kv: KeyValue) -> KeyValue {
        if self.current.remove(&kv.key).is_some() {
            self.replaced_at = kv.mod_revision;
        }
        let bytes = kv.key.len() + kv.value.len();
        if bytes > MAX_VERSION_BYTES {
            self.current.insert(Bytes::copy_from_slice(&kv.key), bytes);
            kv.value = Bytes::new();
        }
        kv
    }

    /// A key that is still oversized, with its size.
    pub(super) fn remaining(&self) -> Option<(&Bytes, usize)> {
        self.current.first_key_value().map(|(key, bytes)| (key, *bytes))
    }
}
