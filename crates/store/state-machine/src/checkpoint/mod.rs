//! Exports the whole state at one log entry as sorted records, and imports it again.
//!
//! `freeze` pins the state by cloning the roots of its trees. `Frozen::step` then walks the pinned trees while writes
//! continue. `import` rebuilds a state with the same hash, read results and watch history.

mod export;
mod import;
mod incremental;
mod layout;
mod sort;

pub use self::export::Frozen;
pub use self::import::ImportError;
pub(crate) use self::import::import_remains;

use self::layout::{HEADER, decode_header};
use crate::core::Core;
use crate::values::Store;

/// A key and a value of a checkpoint. This crate owns the keys whose first byte is 0x10 to 0x1f. The caller may add its
/// own records before and after them.
pub type Record = (Vec<u8>, Vec<u8>);

impl Core {
    /// Pins the state at the applied entry, which is cheap. Writers copy the nodes they modify until the pin is
    /// dropped.
    pub fn freeze(&self) -> Frozen {
        Frozen::of(self)
    }

    /// Reads the cluster id from the first record of a checkpoint. `None` if the record is not a valid header, or if
    /// the cluster had no description yet.
    pub fn cluster_id_in((key, value): &Record) -> Option<u64> {
        if *key != [HEADER] {
            return None;
        }
        let (_, header) = decode_header(value).ok()?;
        header.cluster.map(|(cluster_id, ..)| cluster_id)
    }

    /// Builds the state from all records of a checkpoint. Verifies their order, their counts, that the history has no
    /// gaps, and the state's hash.
    pub fn import<K, V>(records: impl Iterator<Item = (K, V)>) -> Result<Self, ImportError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        Self::import_storing(records, &mut |version| version)
    }

    /// Like [`Core::import`], but passes each version through `store`.
    pub fn import_storing<K, V>(
        records: impl Iterator<Item = (K, V)>,
        store: &mut Store<'_>,
    ) -> Result<Self, ImportError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        import::import(records, store)
    }
}
