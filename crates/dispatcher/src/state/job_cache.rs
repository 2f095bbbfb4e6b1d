//! Caches parsed job records for responses that list all jobs. Of ten thousand jobs, few change between two requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use meta_client::Stored;
use records::jobs::{JobView, NodeSlots, count_slots, jobs_among};
use records::keys::JobKey;
use records::record::{Job, NodeRef};
use records::{JobId, Parsed, Refusal, View};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// Jobs as of one view.
#[derive(Default)]
pub struct JobSnapshot {
    view: View,
    jobs: Parsed<JobKey>,
}

impl JobSnapshot {
    fn update(&mut self, view: View) {
        self.jobs.update(&view);
        self.view = view;
    }

    /// What they are of; covers [`records::Scope::jobs`].
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Each job, by id.
    pub fn iter(&self) -> impl Iterator<Item = (&JobId, &Arc<Stored<Job>>)> {
        self.jobs.iter().map(|(key, job)| (&key.job, job))
    }

    /// Each job joined with its owner, oldest first.
    pub fn joined(&self) -> Result<Vec<JobView>, Refusal> {
        jobs_among(&self.view, self.iter().map(|(id, job)| (id.clone(), job.clone())))
    }

    /// The slots of every live server node.
    pub fn slots(&self) -> Result<BTreeMap<NodeRef, NodeSlots>, Refusal> {
        count_slots(&self.view, self.iter().map(|(id, job)| (id, &job.value)))
    }
}

/// The last jobs that were asked for. Clones share them.
#[derive(Clone, Default)]
pub struct JobCache(Arc<RwLock<JobSnapshot>>);

impl JobCache {
    /// Jobs as of this view or a later one. Not to be held across a wait: nobody else gets later ones meanwhile.
    pub async fn at(&self, view: View) -> OwnedRwLockReadGuard<JobSnapshot> {
        let known = self.0.clone().read_owned().await;
        if known.view.revision() >= view.revision() {
            return known;
        }
        drop(known);
        let mut known = self.0.clone().write_owned().await;
        if known.view.revision() < view.revision() {
            known.update(view);
        }
        known.downgrade()
    }
}
