//! Recovers a state of which some versions or values are lost. The result differs from the state of every other
//! replica, so it may only start a new cluster.

use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint::{ImportError, Record, import_remains};
use crate::core::Core;
use crate::values::ValueSource;
use crate::version::Version;
use crate::write::Write;

impl Core {
    /// Like [`Core::import_incremental`], for `versions` of which some are missing. The state has no events, and its
    /// hash is not verified. A key whose lease no longer exists is dropped.
    pub fn import_remains(
        records: &[Record],
        versions: Vec<Version>,
        source: Option<Arc<dyn ValueSource>>,
    ) -> Result<Self, ImportError> {
        import_remains(records, versions, source)
    }

    /// Returns the current version of each key, in the order of the keys.
    pub fn live_versions(&self) -> impl Iterator<Item = &Version> {
        self.keys.now.tree.ascend(None).weighted().filter_map(|(_, versions)| versions.current())
    }

    /// Deletes `keys` and all history, so that an export needs the values of the other live keys only.
    #[must_use]
    pub fn without(mut self, keys: &[Bytes]) -> Self {
        let mut write = Write::begin(&mut self.keys, &mut self.leases);
        write.delete_keys(keys);
        write.finish();
        let (cluster, applied) = (self.cluster.clone(), self.applied);
        let none = crate::ClusterInfo { cluster_id: 0, name: Bytes::new(), feature_level: 0 };
        Self { cluster, applied, ..self.restored(none, crate::EntryPosition::default(), 1) }
    }
}
