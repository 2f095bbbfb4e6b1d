//! Selects the jobs that concern this node, and reads their records.
//!
//! Events only name the jobs to read. The records decide: a job is held while it is placed here or owned by this node,
//! under any incarnation. So a stale or deleted index entry cannot make a JobMaster lose sight of its job.

use std::collections::BTreeSet;

use bytes::Bytes;
use client_runtime::reread::{Pages, reread};
use kv_client::{Kv, KvError, Stored, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Event, EventKind, KeyRange, KeyValue};
use records::index::assigned_to;
use records::keys::{JobAssignedKey, JobCancelKey, JobKey, JobOwnerKey};
use records::record::{Job, JobOwner};
use records::{JobId, Rejection, View};

use super::cached::Cached;

/// The number of jobs whose three keys fit into one transaction.
const JOBS_PER_READ: usize = MAX_TXN_OPS / 3;
/// The number of keys in one page of a scan.
const PAGE: usize = 1000;

/// The jobs in a node's watch cache.
pub(super) struct OwnJobs {
    node: String,
    held: BTreeSet<JobId>,
    /// Jobs to read, which may or may not concern this node.
    stale: BTreeSet<JobId>,
    /// Whether a stale job must be read at once.
    is_urgent: bool,
}

impl OwnJobs {
    pub(crate) fn new(node: &str) -> Self {
        Self { node: node.to_owned(), held: BTreeSet::new(), stale: BTreeSet::new(), is_urgent: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Returns the range to watch: this node's index entries, or else all cancel requests, owners and jobs.
    pub(crate) fn watched(&self, is_indexed: bool) -> KeyRange {
        if is_indexed {
            KeyRange::prefix(assigned_to(&self.node))
        } else {
            KeyRange::between(JobCancelKey::PREFIX, KeyRange::prefix(JobKey::PREFIX).end)
        }
    }

    /// Fills a new `cached` with this node's jobs.
    pub(crate) async fn load(
        &mut self,
        kv: &dyn Kv,
        is_indexed: bool,
        cached: &mut Cached,
    ) -> Result<(), KvError> {
        self.mark_all_stale();
        // The owner keys show a kept job whose record is damaged, which may have no entry.
        let first = if is_indexed { assigned_to(&self.node) } else { JobKey::PREFIX.to_owned() };
        for mut pages in [Pages::keys(&first, PAGE), Pages::records(JobOwnerKey::PREFIX, PAGE)] {
            while let Some(page) = pages.next(kv).await? {
                let found: Vec<JobId> = page.iter().filter_map(|kv| self.candidate(kv)).collect();
                self.stale.extend(found);
                self.refresh(kv, cached).await?;
            }
        }
        Ok(())
    }

    /// Returns the job that a scanned key belongs to, unless the key shows that the job does not concern this node.
    fn candidate(&self, kv: &KeyValue) -> Option<JobId> {
        let key = std::str::from_utf8(&kv.key).ok()?;
        if let Some(JobKey { job }) = JobKey::decode(key) {
            // Only the record of an ended job has a lease.
            return (kv.lease == 0).then_some(job);
        }
        if let Some(JobOwnerKey { job }) = JobOwnerKey::decode(key) {
            return Stored::<JobOwner>::read(kv).is_ok_and(|owner| owner.node == self.node).then_some(job);
        }
        JobAssignedKey::decode(key).map(|key| key.job)
    }

    /// Marks the job that an event belongs to as stale, if it may concern this node.
    pub(crate) fn note(&mut self, event: &Event, cached: &Cached) {
        let Ok(key) = std::str::from_utf8(&event.kv.key) else { return };
        let job = if let Some(JobKey { job }) = JobKey::decode(key) {
            let is_placed = || Stored::<Job>::read(&event.kv).is_ok_and(|job| self.is_placed_here(&job));
            (self.held.contains(&job) || is_placed()).then_some(job)
        } else if let Some(entry) = JobAssignedKey::decode(key) {
            Some(entry.job)
        } else {
            let owned = JobOwnerKey::decode(key).map(|key| key.job);
            owned
                .or_else(|| JobCancelKey::decode(key).map(|key| key.job))
                .filter(|job| self.held.contains(job))
        };
        let Some(job) = job else { return };
        // The end of a job whose claim the cache never saw changes no decision, so it waits for the next read.
        let is_owned = || cached.mod_revision(JobOwnerKey::new(&job).encode().as_bytes()) != 0;
        self.is_urgent |= event.kind == EventKind::Put || is_owned();
        self.stale.insert(job);
    }

    pub(crate) fn mark_all_stale(&mut self) {
        self.stale.extend(self.held.iter().cloned());
    }

    /// Reads the stale jobs, each at one revision, and drops those that no longer concern this node.
    pub(crate) async fn refresh(&mut self, kv: &dyn Kv, cached: &mut Cached) -> Result<(), KvError> {
        while !self.stale.is_empty() {
            let jobs: Vec<JobId> = self.stale.iter().take(JOBS_PER_READ).cloned().collect();
            let known = jobs.iter().flat_map(keys_of).map(|key| (key.clone(), cached.mod_revision(&key)));
            let known = known.collect();
            cached.apply(reread(kv, known).await?);
            let view = cached.view();
            for job in jobs {
                self.stale.remove(&job);
                // An unreadable record is held until it is repaired, because it may name this node.
                if self.is_own(&view, &job).unwrap_or(true) {
                    self.held.insert(job);
                } else {
                    self.held.remove(&job);
                    keys_of(&job).into_iter().for_each(|key| cached.remove(key));
                }
            }
        }
        self.is_urgent = false;
        Ok(())
    }

    fn is_own(&self, view: &View, job: &JobId) -> Result<bool, Rejection> {
        Ok(view.get(&JobOwnerKey::new(job))?.is_some_and(|owner| owner.node == self.node)
            || view.get(&JobKey::new(job))?.is_some_and(|job| self.is_placed_here(&job)))
    }

    fn is_placed_here(&self, job: &Job) -> bool {
        !job.state.is_terminal() && job.placed.as_ref().is_some_and(|placed| placed.node == self.node)
    }
}

fn keys_of(job: &JobId) -> [Bytes; 3] {
    [JobKey::new(job).encode(), JobOwnerKey::new(job).encode(), JobCancelKey::new(job).encode()]
        .map(Bytes::from)
}
