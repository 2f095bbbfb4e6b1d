//! Computes the index entries that a record calls for.

use std::collections::BTreeMap;

use kv_client::{Stored, TypedKey};
use kv_types::LeaseId;

use super::{NewestFirst, facets};
use crate::keys::{JobAssignedKey, JobIndexKey, JobKey, JobLiveKey, RunIndexKey, RunKey, RunLiveKey};
use crate::names::{JobId, TriggerId};
use crate::record::{IndexEntry, Job, Phase, Run};
use crate::rejection::Rejection;
use crate::view::View;

/// The keys of a record's entries, each with its lease.
pub(crate) type Entries = BTreeMap<RawKey, LeaseId>;

/// A key in its stored form, for code that treats several kinds alike. Only index entries are put through it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RawKey(pub String);

impl RawKey {
    pub(crate) fn of(key: &impl TypedKey) -> Self {
        Self(key.encode())
    }
}

impl TypedKey for RawKey {
    type Value = IndexEntry;
    const PREFIX: &'static str = "/";

    fn encode(&self) -> String {
        self.0.clone()
    }

    fn decode(key: &str) -> Option<Self> {
        Some(Self(key.to_owned()))
    }
}

/// A record that has index entries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Job(JobId),
    Run(TriggerId),
}

impl Subject {
    /// Returns the record that `key` names or is an entry of.
    pub(crate) fn of(key: &str) -> Option<Self> {
        let job = (JobKey::decode(key).map(|key| key.job))
            .or_else(|| JobLiveKey::decode(key).map(|key| key.job))
            .or_else(|| JobAssignedKey::decode(key).map(|key| key.job))
            .or_else(|| JobIndexKey::decode(key).map(|key| key.job));
        let run = (RunKey::decode(key).map(|key| key.trigger))
            .or_else(|| RunLiveKey::decode(key).map(|key| key.trigger))
            .or_else(|| RunIndexKey::decode(key).map(|key| key.trigger));
        job.map(Self::Job).or(run.map(Self::Run))
    }

    pub(crate) fn record_key(&self) -> RawKey {
        match self {
            Self::Job(job) => RawKey::of(&JobKey::new(job)),
            Self::Run(trigger) => RawKey::of(&RunKey::new(trigger)),
        }
    }

    pub(crate) fn live_key(&self) -> RawKey {
        match self {
            Self::Job(job) => RawKey::of(&JobLiveKey::new(job)),
            Self::Run(trigger) => RawKey::of(&RunLiveKey::new(trigger)),
        }
    }

    /// Returns the record's entries: none if it is absent, and `None` if it is unreadable. Scope: the record.
    pub(crate) fn entries(&self, view: &View) -> Result<Option<Entries>, Rejection> {
        if view.created_at(&self.record_key())?.is_none() {
            return Ok(Some(Entries::new()));
        }
        Ok(match self {
            Self::Job(id) => view.readable(&JobKey::new(id))?.map(|job| job_entries(id, &job)),
            Self::Run(trigger) => view.readable(&RunKey::new(trigger))?.map(|run| run_entries(trigger, &run)),
        })
    }
}

pub(crate) fn job_entries(id: &JobId, job: &Stored<Job>) -> Entries {
    if job.state.is_terminal() {
        let time = NewestFirst::of(job.admitted_at_ms);
        let entry = |facet| (RawKey::of(&JobIndexKey::new(facet, &time, id)), job.lease);
        return facets(job).iter().map(entry).collect();
    }
    let assigned = job.placed.as_ref().map(|placed| RawKey::of(&JobAssignedKey::new(&placed.node, id)));
    assigned.into_iter().chain([RawKey::of(&JobLiveKey::new(id))]).map(|key| (key, 0)).collect()
}

pub(crate) fn run_entries(trigger: &TriggerId, run: &Stored<Run>) -> Entries {
    Entries::from([if run.phase == Phase::Completed {
        (RawKey::of(&RunIndexKey::new(&NewestFirst::of(run.accepted_at_ms), trigger)), run.lease)
    } else {
        (RawKey::of(&RunLiveKey::new(trigger)), 0)
    }])
}
