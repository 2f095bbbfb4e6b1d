//! Exports and imports incremental checkpoints, whose versions the caller stores separately from the other records.

use std::sync::Arc;

use super::layout::{HEADER, INCREMENTAL_LAYOUT_VERSION, decode_header};
use super::{Frozen, ImportError, Record, import};
use crate::core::Core;
use crate::journal::{KeyChanges, Unsaved};
use crate::values::ValueSource;
use crate::version::Version;

impl Core {
    /// Pins the state for an incremental checkpoint. Returns its records without the versions, and the changes to the
    /// versions since the last call of [`Core::mark_saved`].
    pub fn freeze_increment(&mut self) -> (Frozen, KeyChanges) {
        (Frozen::without_versions(self), self.keys.seal())
    }

    /// Records that the last [`Core::freeze_increment`] is durable. `source` must supply all of its stored values.
    pub fn mark_saved(&mut self, source: Option<Arc<dyn ValueSource>>) {
        self.keys.mark_saved(source);
    }

    /// Makes the next incremental checkpoint hold all versions, for example because the earlier ones are damaged.
    pub fn mark_unsaved(&mut self) {
        self.keys.mark_unsaved();
    }

    /// Frees a saved value's memory by replacing its version with `stored`, which [`Version::to_stored`] returned.
    pub fn evict(&mut self, stored: &Version) {
        self.keys.evict(stored);
        self.leases.evict(stored);
    }

    /// Returns the size of the next incremental checkpoint.
    pub fn unsaved(&self) -> Unsaved {
        self.keys.unsaved()
    }

    /// True if this is the first record of an incremental checkpoint.
    pub fn is_incremental((key, value): &Record) -> bool {
        *key == [HEADER] && decode_header(value).is_ok_and(|(layout, _)| layout == INCREMENTAL_LAYOUT_VERSION)
    }

    /// Like [`Core::import`], for an incremental checkpoint. `versions` may be in any order.
    pub fn import_incremental(
        records: &[Record],
        versions: Vec<Version>,
        source: Option<Arc<dyn ValueSource>>,
    ) -> Result<Self, ImportError> {
        import::import_incremental(records, versions, source)
    }
}
