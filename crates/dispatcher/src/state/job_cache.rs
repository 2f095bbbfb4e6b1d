//! Caches parsed job records for responses about all live jobs. Of ten thousand jobs, few change between two requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use meta_client::Stored;
use records::jobs::{JobView, NodeSlots, count_slots, jobs_among};
use records::keys::JobKey;
use records::record::{Job, NodeRef};
use records::{JobId, Parsed, Rejection, View};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The parsed jobs of one view.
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

    /// Returns the view that the jobs were parsed from. It also has the nodes, owners and cancel requests.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Iterates over the jobs in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (&JobId, &Arc<Stored<Job>>)> {
        self.jobs.iter().map(|(key, job)| (&key.job, job))
    }

    /// Returns each job with its owner, oldest first.
    pub fn joined(&self) -> Result<Vec<JobView>, Rejection> {
        jobs_among(&self.view, self.iter().map(|(id, job)| (id.clone(), job.clone())))
    }

    /// Counts the slots of every live server node.
    pub fn slots(&self) -> Result<BTreeMap<NodeRef, NodeSlots>, Rejection> {
        count_slots(&self.view, self.iter().map(|(id, job)| (id, &job.value)))
    }
}

/// The most recent [`JobSnapshot`]. Clones share it.
#[derive(Clone, Default)]
pub struct JobCache(Arc<RwLock<JobSnapshot>>);

impl JobCache {
    /// Returns the jobs of this view or a later one. Do not hold the guard across an await: it blocks all updates.
    pub async fn at(&self, view: View) -> OwnedRwLockReadGuard<JobSnapshot> {
        let snapshot = self.0.clone().read_owned().await;
        if snapshot.view.revision() >= view.revision() {
            return snapshot;
        }
        drop(snapshot);
        let mut snapshot = self.0.clone().write_owned().await;
        if snapshot.view.revision() < view.revision() {
            snapshot.update(view);
        }
        snapshot.downgrade()
    }
}
