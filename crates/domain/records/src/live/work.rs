//! Keeps exactly the live records in a snapshot while its keys change.

use std::collections::{BTreeSet, HashMap};

use kv_client::{Kv, KvError, Revisioned, Selection, Snapshot, TypedKey as _, WatchBatch};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{EventKind, KeyRange, RangeRequest, Txn, TxnReply};

use super::candidates::{JOBS, Key, Kind, RUNS, candidates, sibling};
use super::status::{RunStatus, is_live_job};
use crate::index::is_trusted;
use crate::keys::{
    IndexStatusKey, JobAssignedKey, JobCancelKey, JobKey, JobOwnerKey, RunKey, RunOwnerKey, RunTokenKey,
};
use crate::plan::Failure;
use crate::reader::{Reader, keys_of, read, snapshot_and};
use crate::record::Phase;
use crate::view::{Scope, View};

/// The kinds of records that keep the job with their id held.
const NAMING_A_JOB: [&str; 2] = [JobOwnerKey::PREFIX, JobCancelKey::PREFIX];

/// Returns the ranges that [`load`] reads whole: `extra`, the nodes, the owners and the cancel requests.
pub fn scope(extra: Scope) -> Scope {
    extra.and_nodes().and_all::<JobOwnerKey>().and_all::<JobCancelKey>().and_all::<RunOwnerKey>()
}

/// Reads the live jobs and runs and the records of [`scope`], at one revision.
pub async fn load<R: Reader>(reader: &R, extra: Scope) -> Result<View, R::Error> {
    Ok(LiveWork::jobs_and_runs().read(reader, scope(extra).ranges()).await?.into())
}

/// Reads the nodes and the jobs that they own or that are placed on them, at one revision. It reads the jobs that wait for
/// a node only while the index is not trusted.
pub async fn load_hosted<R: Reader>(reader: &R) -> Result<View, R::Error> {
    let whole = Scope::index_status().and_nodes().and_all::<JobOwnerKey>();
    let (snapshot, assigned) =
        snapshot_and(reader, whole.ranges(), vec![keys_of(JobAssignedKey::PREFIX)]).await?;
    if !is_trusted(&snapshot.clone().into())? {
        return Ok(LiveWork::jobs().read(reader, &[]).await?.into());
    }
    let placed_job = |entry: &[u8]| {
        let entry = JobAssignedKey::decode(str::from_utf8(entry).ok()?)?;
        Some(JobKey::new(&entry.job).encode().into_bytes())
    };
    let mut jobs: BTreeSet<Key> = snapshot.iter().filter_map(|kv| named_job(&kv.key)).collect();
    jobs.extend(assigned.iter().flat_map(|reply| &reply.kvs).filter_map(|kv| placed_job(&kv.key)));
    let mut snapshot = snapshot.with_partial(vec![KeyRange::prefix(JobKey::PREFIX)]);
    fetch(reader, &mut snapshot, jobs.into_iter().collect()).await?;
    Ok(snapshot.into())
}

/// The [`Selection`] of a watch cache that holds only live work.
///
/// Besides the cache's other ranges it holds [`Scope::index_status`], the job owners and the cancel requests. The watch
/// must cover these, the jobs and runs, and their index entries.
#[derive(Debug)]
pub struct LiveWork {
    with_runs: bool,
    /// The job of each run in progress.
    job_of: HashMap<Key, Key>,
    /// The reverse of `job_of`, as pairs of job and run.
    runs_of: BTreeSet<(Key, Key)>,
}

impl LiveWork {
    /// Selects the live jobs. A node may not read runs.
    pub fn jobs() -> Self {
        Self { with_runs: false, job_of: HashMap::new(), runs_of: BTreeSet::new() }
    }

    /// Selects the live jobs, and the runs in progress with their jobs and tokens.
    pub fn jobs_and_runs() -> Self {
        Self { with_runs: true, ..Self::jobs() }
    }

    fn kinds(&self) -> &'static [Kind] {
        if self.with_runs { &[JOBS, RUNS] } else { &[JOBS] }
    }

    /// Reads the live records, and the ranges `kept` without those of all jobs, runs and tokens.
    pub async fn read<R: Reader>(&mut self, reader: &R, kept: &[KeyRange]) -> Result<Snapshot, R::Error> {
        self.job_of.clear();
        self.runs_of.clear();
        let mut partial = vec![KeyRange::prefix(JobKey::PREFIX)];
        if self.with_runs {
            partial.extend([RunKey::PREFIX, RunTokenKey::PREFIX].map(KeyRange::prefix));
        }
        let required =
            Scope::nodes().and_all::<IndexStatusKey>().and_all::<JobOwnerKey>().and_all::<JobCancelKey>();
        let mut whole = Vec::new();
        for range in kept.iter().chain(required.ranges()) {
            if !partial.contains(range) && !whole.contains(range) {
                whole.push(range.clone());
            }
        }
        let (snapshot, keys) = candidates(reader, &whole, self.kinds()).await?;
        let mut snapshot = snapshot.with_partial(partial);
        let mut changed: BTreeSet<Key> = keys.into_iter().collect();
        fetch(reader, &mut snapshot, changed.iter().cloned().collect()).await?;
        changed.extend(snapshot.iter().filter_map(|kv| named_job(&kv.key)));
        let needed = self.review(&mut snapshot, changed);
        fetch(reader, &mut snapshot, needed).await?;
        Ok(snapshot)
    }

    /// Drops those of the `changed` jobs and runs that are no longer held. Returns the keys that the others require.
    fn review(&mut self, snapshot: &mut Snapshot, changed: BTreeSet<Key>) -> Vec<Key> {
        let (mut jobs, runs): (BTreeSet<Key>, _) =
            changed.into_iter().partition(|key| key.starts_with(JobKey::PREFIX.as_bytes()));
        let mut needed = Vec::new();
        for run in runs {
            let Some(token) = token_of(&run) else { continue };
            if let Some(job) = self.job_of.remove(&run) {
                self.runs_of.remove(&(job.clone(), run.clone()));
                jobs.insert(job);
            }
            match snapshot.get(&run).map(|kv| RunStatus::read(&kv.value)) {
                Some(Some(status)) if status.phase != Phase::Completed => {
                    let job = JobKey::new(&status.job).encode().into_bytes();
                    self.runs_of.insert((job.clone(), run.clone()));
                    self.job_of.insert(run, job.clone());
                    jobs.insert(job);
                    needed.push(token);
                }
                // An unreadable run stays, so that it is reported.
                Some(None) => snapshot.untrack(&token),
                Some(Some(_)) | None => {
                    snapshot.untrack(&run);
                    snapshot.untrack(&token);
                }
            }
        }
        for job in jobs {
            if self.is_named(snapshot, &job) {
                needed.push(job);
            } else if !snapshot.get(&job).is_some_and(|kv| is_live_job(&kv.value)) {
                snapshot.untrack(&job);
            }
        }
        needed
    }

    /// True if a run in progress, an owner key or a cancel request names the job.
    fn is_named(&self, snapshot: &Snapshot, job: &Key) -> bool {
        let exists =
            |kind| sibling(job, JobKey::PREFIX, kind).is_some_and(|key| snapshot.get(&key).is_some());
        self.runs_of.range((job.clone(), Key::new())..).next().is_some_and(|(first, _)| first == job)
            || NAMING_A_JOB.into_iter().any(exists)
    }

    /// Applies the batch. Returns the jobs and runs to review, and those among them that only the index announces.
    fn advance(&self, snapshot: &mut Snapshot, batch: &WatchBatch) -> (BTreeSet<Key>, Vec<Key>) {
        let (mut changed, mut announced) = (BTreeSet::new(), Vec::new());
        for event in &batch.events {
            let (key, is_put) = (&event.kv.key[..], event.kind == EventKind::Put);
            changed.extend(named_job(key));
            for kind in self.kinds() {
                if key.starts_with(kind.records.as_bytes()) && (is_put || snapshot.covers_key(key)) {
                    // The event itself supplies the value.
                    snapshot.track(key, None);
                    changed.insert(key.to_vec());
                }
                // When an index is repaired, entries appear for records that the load could not find.
                announced.extend(sibling(key, kind.live, kind.records).filter(|_| is_put));
            }
            // Admission requires that the run has no token, so a new run costs no read.
            if self.with_runs
                && is_put
                && event.kv.create_revision == event.kv.mod_revision
                && let Some(token) = token_of(key)
            {
                snapshot.track(&token, None);
            }
        }
        snapshot.advance(batch.revision, &batch.events);
        changed.extend(announced.iter().cloned());
        (changed, announced)
    }
}

impl Selection for LiveWork {
    async fn load(&mut self, kv: &dyn Kv, kept: &[KeyRange]) -> Result<Snapshot, KvError> {
        self.read(&CacheReader(kv), kept).await.map_err(store_error)
    }

    async fn apply(
        &mut self,
        kv: &dyn Kv,
        snapshot: &mut Snapshot,
        batch: &WatchBatch,
    ) -> Result<(), KvError> {
        let (changed, announced) = self.advance(snapshot, batch);
        fetch(&CacheReader(kv), snapshot, announced).await.map_err(store_error)?;
        let needed = self.review(snapshot, changed);
        fetch(&CacheReader(kv), snapshot, needed).await.map_err(store_error)
    }
}

/// Reads through the client of a watch cache.
struct CacheReader<'a>(&'a dyn Kv);

impl Reader for CacheReader<'_> {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        Ok(self.0.txn(txn).await?)
    }
}

/// Converts the failure of a read. Nothing is planned here, so only the store is expected to fail.
fn store_error(failure: Failure) -> KvError {
    match failure {
        Failure::Store(error) => error,
        Failure::Rejected(_) | Failure::Contended => KvError::NotSent(failure.to_string()),
    }
}

/// Tracks those of the keys that the snapshot does not cover yet, reading them at its revision.
async fn fetch<R: Reader>(reader: &R, snapshot: &mut Snapshot, mut keys: Vec<Key>) -> Result<(), R::Error> {
    keys.retain(|key| !snapshot.covers_key(key));
    let revision = snapshot.revision();
    for keys in keys.chunks(MAX_TXN_OPS) {
        let requests: Vec<_> =
            keys.iter().map(|key| RangeRequest { revision, ..RangeRequest::get(key.clone()) }).collect();
        let replies = read(reader, requests).await?.value;
        for (key, mut reply) in keys.iter().zip(replies) {
            snapshot.track(key, reply.kvs.pop());
        }
    }
    Ok(())
}

/// Returns the job of an owner key or a cancel request.
fn named_job(key: &[u8]) -> Option<Key> {
    NAMING_A_JOB.into_iter().find_map(|kind| sibling(key, kind, JobKey::PREFIX))
}

fn token_of(run: &[u8]) -> Option<Key> {
    sibling(run, RunKey::PREFIX, RunTokenKey::PREFIX)
}
