//! Finds the few records of a long history that can violate an invariant, and parses each record only once.
//!
//! [`super::invariants`] needs each record together with those that it refers to, which is slow for a million keys. The
//! screen only clears records, and leaves every verdict to that function. A new invariant of an ended job, a completed run
//! or a token must therefore make its records suspects here.
//!
//! A run is remembered by hashes, in about 50 bytes. Index entries are compared by sums of hashes: a record adds those of the
//! entries that it calls for, and a stored entry subtracts its own.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use kv_client::{Stored, TypedKey, to_bytes};
use kv_types::{KeyValue, LeaseId};

use super::{jobs, shape};
use crate::index::{Entries, job_entries, run_entries};
use crate::keys::{JobIndexKey, JobKey, JobOwnerKey, RunIndexKey, RunKey, RunTokenKey};
use crate::names::JobId;
use crate::parsed::mod_revision;
use crate::record::{IndexEntry, Phase, RunResult, TokenEnd};
use crate::view::View;

/// The number of sums. A wrong entry makes suspects of all records that share its sum.
const SUMS: usize = 1 << 16;

/// The hashes that a run's job and token are compared with.
struct SeenRun {
    job: u64,
    /// What its token must have. It is `None` if the run needs no token, or no longer.
    awaited_token: Option<u64>,
}

/// The state of one pass over the history. The runs must come first.
pub struct Screen {
    hasher: RandomState,
    /// By [`id_of`] their keys.
    runs: HashMap<u64, SeenRun>,
    sums: Vec<u64>,
    /// The value of every index entry.
    entry_value: Bytes,
}

/// Hashes the last segment of a key, which a record has in common with its token and its index entries.
fn id_of(hasher: &RandomState, key: &[u8]) -> u64 {
    hasher.hash_one(key.rsplit(|byte| *byte == b'/').next())
}

fn read<K: TypedKey>(kv: &KeyValue) -> Option<(K, Stored<K::Value>)> {
    Some((K::decode(std::str::from_utf8(&kv.key).ok()?)?, Stored::read(kv).ok()?))
}

impl Default for Screen {
    fn default() -> Self {
        let entry_value = to_bytes(&IndexEntry::default());
        Self { hasher: RandomState::new(), runs: HashMap::new(), sums: vec![0; SUMS], entry_value }
    }
}

impl Screen {
    /// Takes the next record. Returns false if it needs the full check. Scope of `owners`: all owner keys of jobs.
    pub fn clears(&mut self, kv: &KeyValue, owners: &View) -> bool {
        let is = |prefix: &str| kv.key.starts_with(prefix.as_bytes());
        if is(JobIndexKey::PREFIX) || is(RunIndexKey::PREFIX) {
            self.count_entry(&kv.key, kv.lease, u64::wrapping_sub);
            kv.value == self.entry_value
        } else if is(RunKey::PREFIX) {
            self.clears_run(kv)
        } else if is(RunTokenKey::PREFIX) {
            self.clears_token(kv)
        } else if is(JobKey::PREFIX) {
            self.clears_job(kv, owners)
        } else {
            shape::problem(kv).is_none()
        }
    }

    fn clears_run(&mut self, kv: &KeyValue) -> bool {
        let Some((key, run)) = read::<RunKey>(kv) else { return false };
        let awaited_token = run.result.as_ref().map(|result| self.hash_of_outcome(&run.job, result));
        let seen = SeenRun { job: self.hasher.hash_one(&run.job), awaited_token };
        self.runs.insert(id_of(&self.hasher, &kv.key), seen);
        if run.phase != Phase::Completed {
            return false;
        }
        self.expect(run_entries(&key.trigger, &run));
        run.result.is_some() && run.completed_at_ms.is_some()
    }

    fn clears_token(&mut self, kv: &KeyValue) -> bool {
        let Some((_, token)) = read::<RunTokenKey>(kv) else { return false };
        let Some(run) = self.runs.get_mut(&id_of(&self.hasher, &kv.key)) else { return true };
        let awaited = run.awaited_token.take();
        match &token.end {
            TokenEnd::Completed(result) => awaited == Some(self.hash_of_outcome(&token.job, result)),
            TokenEnd::Deleted => false,
        }
    }

    fn clears_job(&mut self, kv: &KeyValue, owners: &View) -> bool {
        let Some((key, job)) = read::<JobKey>(kv) else { return false };
        if job.state.is_terminal() {
            self.expect(job_entries(&key.job, &job));
        }
        let run = self.runs.get(&id_of(&self.hasher, RunKey::new(&job.trigger).encode().as_bytes()));
        let is_its_runs =
            run.is_none_or(|run| run.job == self.hasher.hash_one(&key.job)) || job.kind.is_auxiliary();
        is_its_runs && jobs::has_ended_soundly(&job) && mod_revision(owners, &JobOwnerKey::new(&key.job)) == 0
    }

    fn hash_of_outcome(&self, job: &JobId, result: &RunResult) -> u64 {
        match result {
            RunResult::Jobid(created) => self.hasher.hash_one((job, created)),
            RunResult::FailureCause(cause) => self.hasher.hash_one((job, &cause.class, &cause.stack_trace)),
        }
    }

    fn expect(&mut self, entries: Entries) {
        for (key, lease) in entries {
            self.count_entry(key.0.as_bytes(), lease, u64::wrapping_add);
        }
    }

    fn count_entry(&mut self, key: &[u8], lease: LeaseId, combine: fn(u64, u64) -> u64) {
        let sum = &mut self.sums[id_of(&self.hasher, key) as usize % SUMS];
        *sum = combine(*sum, self.hasher.hash_one((key, lease)));
    }

    /// Returns the suspects that only the whole pass could show, if there are any. Finding them takes a second pass.
    pub fn finish(self) -> Option<Suspects> {
        let Self { hasher, runs, sums, .. } = self;
        let without_token =
            runs.iter().filter(|(_, run)| run.awaited_token.is_some()).map(|(id, _)| *id as usize % SUMS);
        let groups: HashSet<_> = (0..SUMS).filter(|group| sums[*group] != 0).chain(without_token).collect();
        let mut jobs: Vec<_> = runs.into_iter().map(|(id, run)| (run.job, id)).collect();
        jobs.sort_unstable();
        let shared = jobs.chunk_by(|a, b| a.0 == b.0).filter(|runs| runs.len() > 1);
        let sharing_a_job: HashSet<_> = shared.flatten().map(|(_, id)| *id).collect();
        (!groups.is_empty() || !sharing_a_job.is_empty()).then_some(Suspects {
            hasher,
            groups,
            sharing_a_job,
        })
    }
}

/// The records that need the full check although the screen had cleared them.
pub struct Suspects {
    hasher: RandomState,
    /// The numbers of their sums.
    groups: HashSet<usize>,
    sharing_a_job: HashSet<u64>,
}

impl Suspects {
    /// True if the record may lack its token or an index entry, or may be a wrong entry.
    pub fn contains(&self, kv: &KeyValue) -> bool {
        self.groups.contains(&(id_of(&self.hasher, &kv.key) as usize % SUMS))
    }

    /// True for a run that may have the same job as another.
    pub fn shares_its_job(&self, kv: &KeyValue) -> bool {
        kv.key.starts_with(RunKey::PREFIX.as_bytes())
            && self.sharing_a_job.contains(&id_of(&self.hasher, &kv.key))
    }
}
