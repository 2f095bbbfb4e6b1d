//! Counts the jobs that end anywhere in the cluster, from the events that feed the watch cache.
//!
//! The cache drops a job when it ends, so its views cannot tell how it ended. The job's index entry has the final state
//! in its key, so no record is parsed.

use kv_client::{Kv, KvError, Selection, Snapshot, TypedKey as _, WatchBatch};
use kv_types::{Event, EventKind, KeyRange};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use records::index::Facet;
use records::keys::JobKey;
use records::record::JobState;

const FINAL_STATES: [(JobState, &str); 3] =
    [(JobState::Finished, "finished"), (JobState::Failed, "failed"), (JobState::Canceled, "canceled")];

/// Holds the keys of another selection, and counts the jobs that end.
pub(super) struct CountEndedJobs<S> {
    inner: S,
    /// The index prefix and the counter of each final state.
    counters: [(String, Counter); 3],
}

impl<S> CountEndedJobs<S> {
    /// Registers the counters as `metastore_cluster_jobs_ended`.
    pub(super) fn new(inner: S, registry: &mut Registry) -> Self {
        let family = Family::<[(&str, &str); 1], Counter>::default();
        let counters = FINAL_STATES.map(|(state, label)| {
            (Facet::state(state).prefix(), family.get_or_create(&[("state", label)]).clone())
        });
        registry.register("metastore_cluster_jobs_ended", "Jobs that ended in the cluster, by state", family);
        Self { inner, counters }
    }

    fn count(&self, transaction: &[Event]) {
        let puts = || transaction.iter().filter(|event| event.kind == EventKind::Put).map(|event| &event.kv);
        // An entry without a write of its job comes from the indexer, and that job may have ended long ago.
        if !puts().any(|kv| kv.key.starts_with(JobKey::PREFIX.as_bytes())) {
            return;
        }
        for kv in puts().filter(|kv| kv.create_revision == kv.mod_revision) {
            let state = self.counters.iter().find(|(prefix, _)| kv.key.starts_with(prefix.as_bytes()));
            if let Some((_, counter)) = state {
                counter.inc();
            }
        }
    }
}

impl<S: Selection> Selection for CountEndedJobs<S> {
    async fn load(&mut self, kv: &dyn Kv, kept: &[KeyRange]) -> Result<Snapshot, KvError> {
        self.inner.load(kv, kept).await
    }

    async fn apply(
        &mut self,
        kv: &dyn Kv,
        snapshot: &mut Snapshot,
        batch: &WatchBatch,
    ) -> Result<(), KvError> {
        for transaction in batch.events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
            self.count(transaction);
        }
        self.inner.apply(kv, snapshot, batch).await
    }
}
