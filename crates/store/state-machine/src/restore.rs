//! Converts a saved state into the initial state of a new cluster.
//!
//! The revision jumps far ahead, and all earlier revisions count as compacted. A watcher of the old cluster therefore
//! gets a compaction error instead of waiting for revisions that now mean something else. Leases keep their remaining
//! time, and users keep their passwords and roles. The deduplication table and the alarms are discarded.

use kv_types::Revision;

use crate::core::{ClusterInfo, Core, EntryPosition};
use crate::dedup::Dedup;
use crate::hash::{Digest, Kind};
use crate::history::History;
use crate::keyspace::{Counters, Keyspace};
use crate::snapshot::Snapshot;
use crate::tree::Tree;
use crate::versions::KeyVersions;

impl Core {
    /// Returns the live keys as the state of `cluster` at the entry `at`, with the revision raised by `bump`.
    pub fn restored(self, cluster: ClusterInfo, at: EntryPosition, bump: Revision) -> Self {
        let mut counters = Counters::default();
        let live = self.keys.now.tree.ascend(None).weighted().filter_map(|(key, versions)| {
            let version = versions.current()?;
            counters.count_version(&version.content(), None);
            Some((key.clone(), KeyVersions::new(version.clone())))
        });
        let tree = Tree::from_sorted(live.collect::<Vec<_>>().into_iter());
        let revision = self.keys.now.revision.saturating_add(bump);
        let now =
            Snapshot { tree, revision, compact_revision: revision, source: self.keys.now.source.clone() };
        Self {
            keys: Keyspace::restore(now, History::default(), counters),
            leases: self.leases,
            dedup: Dedup::default(),
            cluster: Some(cluster),
            alarms: Default::default(),
            auth: self.auth,
            applied: Some(at),
        }
    }

    /// Returns a state that no cluster has used yet as that of a new one at the entry `at`, with its revision and history.
    pub fn adopted(self, cluster: ClusterInfo, at: EntryPosition) -> Self {
        Self { cluster: Some(cluster), applied: Some(at), ..self }
    }

    /// Hashes what two restores of the same data have in common: the live keys, the lease ids and the revisions.
    pub fn content_hash(&self) -> u64 {
        let digest = Digest::new(Kind::Scalars).word(self.keys.hash().value()).int(self.revision());
        let digest = digest.word(self.auth.revision()).word(self.auth.is_enabled().into());
        self.leases().into_iter().fold(digest, Digest::int).end()
    }

    /// Replaces the cluster's identity and keeps all history. A sole surviving member uses this to form a new cluster.
    pub fn separate(&mut self, cluster: ClusterInfo) {
        self.cluster = Some(cluster);
    }
}
