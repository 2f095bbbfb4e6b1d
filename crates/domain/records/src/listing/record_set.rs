//! Loads the records of a batch of rows by key: runs, their jobs, and the owners and cancel requests of active jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kv_client::{Snapshot, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyValue, RangeRequest, Revision};
use serde::Deserialize;

use super::query::Kind;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, RunKey};
use crate::names::{JobId, TriggerId};
use crate::reader::{Reader, read};
use crate::record::{JobState, Phase};
use crate::view::View;

/// The most keys in one transaction. A multiple of three, so that a job is read with its owner and cancel request.
pub(super) const KEYS_PER_READ: usize = MAX_TXN_OPS / 3 * 3;

/// The fields of a job's record that locate it. They parse much faster than the whole record.
#[derive(Deserialize)]
pub(super) struct JobHead {
    pub admitted_at_ms: u64,
    pub trigger: TriggerId,
    pub state: JobState,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// The fields of a run's record that locate it.
#[derive(Deserialize)]
pub(super) struct RunHead {
    pub accepted_at_ms: u64,
    pub job: JobId,
    pub phase: Phase,
}

/// Parses a [`JobHead`] or a [`RunHead`].
pub(super) fn head<'a, H: Deserialize<'a>>(kv: &'a KeyValue) -> Option<H> {
    serde_json::from_slice(&kv.value).ok()
}

pub(super) fn key_of<K: TypedKey>(kv: &KeyValue) -> Option<K> {
    K::decode(std::str::from_utf8(&kv.key).ok()?)
}

/// Returns a view in which every record that is not among `kvs` counts as absent. It is only for display.
pub(super) fn partial_view(revision: Revision, kvs: impl IntoIterator<Item = Arc<KeyValue>>) -> View {
    Snapshot::new(revision, Kind::Runs.scope().ranges().to_vec(), kvs).into()
}

/// Reads single keys in one transaction, and returns those that exist.
pub(super) async fn get<R: Reader>(reader: &R, keys: &[Bytes]) -> Result<Vec<Arc<KeyValue>>, R::Error> {
    let requests = keys.iter().cloned().map(RangeRequest::get).collect();
    Ok(read(reader, requests).await?.value.into_iter().flat_map(|reply| reply.kvs).collect())
}

/// The records that are loaded so far.
#[derive(Debug, Default)]
pub(super) struct RecordSet<'a> {
    records: BTreeMap<Bytes, Arc<KeyValue>>,
    /// Live work, which saves reading the records that it has. It is dropped once the store returns a later record, so
    /// that no row shows a run with an earlier state of its job.
    live: Option<&'a View>,
}

impl<'a> RecordSet<'a> {
    pub(crate) fn new(live: Option<&'a View>) -> Self {
        Self { records: BTreeMap::new(), live }
    }

    /// Adds records that were read from the store.
    pub(crate) fn add(&mut self, kvs: Vec<Arc<KeyValue>>) {
        self.live = self.live.filter(|live| kvs.iter().all(|kv| kv.mod_revision <= live.revision()));
        self.records.extend(kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
    }

    /// Adds a record from the live work. Returns false if that lacks it.
    fn add_live(&mut self, key: &[u8]) -> bool {
        let Some(kv) = self.live.and_then(|live| live.snapshot().get(key)) else { return false };
        self.records.insert(kv.key.clone(), kv.clone());
        true
    }

    /// Loads the records of runs or jobs.
    pub(crate) async fn fetch<R: Reader>(
        &mut self,
        reader: &R,
        mut keys: Vec<Bytes>,
    ) -> Result<(), R::Error> {
        keys.retain(|key| !self.add_live(key));
        self.read(reader, keys).await
    }

    /// Reads keys from the store, and replaces what was loaded for them before.
    async fn read<R: Reader>(&mut self, reader: &R, keys: Vec<Bytes>) -> Result<(), R::Error> {
        for keys in keys.chunks(KEYS_PER_READ) {
            let found = get(reader, keys).await?;
            for key in keys {
                self.records.remove(key);
            }
            self.add(found);
        }
        Ok(())
    }

    /// Loads the other records that the rows of these runs and jobs need.
    pub(crate) async fn join<R: Reader>(mut self, reader: &R, kind: Kind) -> Result<View, R::Error> {
        if kind == Kind::Runs {
            let runs = self.missing(JobKey::PREFIX, |kv| Some(RunKey::new(&head::<JobHead>(kv)?.trigger)));
            self.fetch(reader, runs).await?;
            let jobs = self.missing(RunKey::PREFIX, |kv| Some(JobKey::new(&head::<RunHead>(kv)?.job)));
            self.fetch(reader, jobs).await?;
        }
        // A job's state is only meaningful at the revision of its owner and its cancel request.
        let mut keys: Vec<Bytes> = Vec::new();
        for key in self.active_jobs() {
            let (job, owner, cancel) =
                (key.encode(), JobOwnerKey::new(&key.job).encode(), JobCancelKey::new(&key.job).encode());
            if self.add_live(job.as_bytes()) {
                self.add_live(owner.as_bytes());
                self.add_live(cancel.as_bytes());
            } else {
                keys.extend([job, owner, cancel].map(Bytes::from));
            }
        }
        self.read(reader, keys).await?;
        Ok(partial_view(0, self.records.into_values()))
    }

    fn under(&self, prefix: &'static str) -> impl Iterator<Item = &KeyValue> {
        self.records.values().map(|kv| &**kv).filter(move |kv| kv.key.starts_with(prefix.as_bytes()))
    }

    /// Returns the keys that the records under `prefix` refer to, and that are not loaded.
    fn missing<K: TypedKey>(
        &self,
        prefix: &'static str,
        refers_to: fn(&KeyValue) -> Option<K>,
    ) -> Vec<Bytes> {
        let keys: BTreeSet<Bytes> =
            self.under(prefix).filter_map(refers_to).map(|key| key.encode().into()).collect();
        keys.into_iter().filter(|key| !self.records.contains_key(key)).collect()
    }

    fn active_jobs(&self) -> Vec<JobKey> {
        let is_active = |kv: &&KeyValue| head::<JobHead>(kv).is_some_and(|job| !job.state.is_terminal());
        self.under(JobKey::PREFIX).filter(is_active).filter_map(key_of::<JobKey>).collect()
    }
}
