//! Writes a job or a run together with its index entries. Planners write these records in no other way.

use std::collections::BTreeSet;

use kv_types::LeaseId;

use super::{Facet, NewestFirst};
use crate::keys::{
    JobAssignedKey, JobIndexKey, JobKey, JobLiveKey, RunIndexKey, RunKey, RunLiveKey, SealedSecretsKey,
    SecretGrantKey,
};
use crate::names::{JobId, TriggerId};
use crate::ownership::Owned as _;
use crate::plan::TxnBuilder;
use crate::record::{IndexEntry, Job, JobKind, Phase, Run};

/// Returns the facets under which a job is listed.
pub fn facets(job: &Job) -> BTreeSet<Facet> {
    let nodes = job.attempts.iter().map(|attempt| Facet::Node(attempt.owner.node.clone()));
    // Each upgrade ends several TaskManagers, which would crowd out the runs.
    if job.kind.is_auxiliary() {
        return nodes.collect();
    }
    let mut facets = BTreeSet::from([Facet::All, Facet::state(job.state)]);
    facets.extend(job.labels().into_iter().map(|(name, value)| Facet::Label(name, value)));
    facets.extend(
        job.created_by()
            .into_iter()
            .chain(job.started_by.as_deref())
            .map(|user| Facet::Submitter(user.to_owned())),
    );
    facets.extend(nodes);
    facets.extend((job.kind == JobKind::SessionJob).then(|| Facet::ended_on_flink(job.state)));
    facets
}

impl TxnBuilder {
    /// Effect: put a job that has not ended. `before` is its stored record, if it has a readable one.
    pub(crate) fn put_job(self, id: &JobId, before: Option<&Job>, job: &Job) -> Self {
        let (was, is) = (before.and_then(|before| before.placed.as_ref()), job.placed.as_ref());
        let mut txn = self.put(&JobKey::new(id), job);
        if before.is_none() {
            txn = txn.put(&JobLiveKey::new(id), &IndexEntry::default());
        }
        if let Some(was) = was.filter(|was| is.is_none_or(|is| is.node != was.node)) {
            txn = txn.delete(&JobAssignedKey::new(&was.node, id));
        }
        if was.is_some() && is.is_none() && !job.secret_names().is_empty() {
            txn = txn.delete(&SealedSecretsKey::new(id));
        }
        if let Some(is) = is.filter(|is| was != Some(*is)) {
            txn = txn.put(&JobAssignedKey::new(&is.node, id), &IndexEntry::default());
        }
        txn
    }

    /// Effect: rewrite the job's `/job-assigned/` entry, which makes its node read the job, its owner and its cancel
    /// request again. The caller adds the precondition that `job` is the stored record.
    pub(crate) fn wake_node(self, id: &JobId, job: &Job) -> Self {
        match &job.placed {
            Some(placed) => self.put(&JobAssignedKey::new(&placed.node, id), &IndexEntry::default()),
            None => self,
        }
    }

    /// Effect: put a job that has just ended. Its entries share its lease, so they expire with it.
    pub(crate) fn put_ended_job(self, id: &JobId, job: &Job, lease: LeaseId) -> Self {
        let mut txn = self.put_leased(&JobKey::new(id), job, lease).delete(&JobLiveKey::new(id));
        if let Some(placed) = &job.placed {
            txn = txn.delete(&JobAssignedKey::new(&placed.node, id));
        }
        if !job.secret_names().is_empty() {
            txn = txn.delete(&SealedSecretsKey::new(id)).delete(&SecretGrantKey::new(id));
        }
        let time = NewestFirst::of(job.admitted_at_ms);
        let entry = |txn: Self, facet| {
            txn.put_leased(&JobIndexKey::new(facet, &time, id), &IndexEntry::default(), lease)
        };
        facets(job).iter().fold(txn, entry)
    }

    /// Effect: put a new run.
    pub(crate) fn put_new_run(self, trigger: &TriggerId, run: &Run) -> Self {
        self.put(&RunKey::new(trigger), run).put(&RunLiveKey::new(trigger), &IndexEntry::default())
    }

    /// Effect: put a run that has just completed.
    pub(crate) fn put_completed_run(self, trigger: &TriggerId, run: &Run, lease: LeaseId) -> Self {
        let entry = RunIndexKey::new(&NewestFirst::of(run.accepted_at_ms), trigger);
        let txn = self.put_leased(&RunKey::new(trigger), run, lease).delete(&RunLiveKey::new(trigger));
        txn.put_leased(&entry, &IndexEntry::default(), lease)
    }

    /// Effect: delete a run. Without a readable record, its `/run-index/` entry stays until its lease expires.
    pub(crate) fn delete_run(self, trigger: &TriggerId, run: Option<&Run>) -> Self {
        let txn = self.delete(&RunKey::new(trigger));
        match run.filter(|run| run.phase == Phase::Completed) {
            Some(run) => txn.delete(&RunIndexKey::new(&NewestFirst::of(run.accepted_at_ms), trigger)),
            None => txn.delete(&RunLiveKey::new(trigger)),
        }
    }
}
