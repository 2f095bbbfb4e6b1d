//! Holds the parsed records of all live jobs, which responses, the scheduler and other reconcilers share. Of ten thousand
//! jobs, few change between two views.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use kv_client::Stored;
use records::jobs::{JobView, NodeLoad, NodeSlots, count_load, count_slots, jobs_among};
use records::keys::{JobKey, JobOwnerKey};
use records::listing::{IndexedWork, LiveIndex};
use records::record::{Job, NodeRef};
use records::{JobId, Parsed, Rejection, View, quotas};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The parsed jobs of one view.
#[derive(Default)]
pub(crate) struct JobSnapshot {
    view: View,
    jobs: Parsed<JobKey>,
    /// The user of each job that has not started, and the number of such jobs of each user.
    waiting: HashMap<JobId, String>,
    waiting_by_user: HashMap<String, u64>,
    /// The jobs that are placed on a node.
    placed: BTreeSet<JobId>,
    index: parking_lot::Mutex<ListIndex>,
}

/// The index of lists. It follows the views that lists pass, so it costs no CPU time while there are none.
#[derive(Default)]
struct ListIndex {
    live: LiveIndex,
    /// The number of waiting jobs at its last update.
    waiting: usize,
}

/// Parsed jobs by their ids.
type Jobs = BTreeMap<JobId, Arc<Stored<Job>>>;

/// The other processes of an application are no runs, and a standby may wait for as long as the cluster is full.
fn is_waiting_run(job: &Job) -> bool {
    quotas::is_waiting(job) && !job.kind.is_auxiliary()
}

impl JobSnapshot {
    fn update(&mut self, view: View) {
        for key in self.jobs.update(&view) {
            if let Some(count) =
                self.waiting.remove(&key.job).and_then(|user| self.waiting_by_user.get_mut(&user))
            {
                *count -= 1;
            }
            let job = self.jobs.get(&key);
            if job.is_some_and(|job| job.placed.is_some()) {
                self.placed.insert(key.job.clone());
            } else {
                self.placed.remove(&key.job);
            }
            if let Some(job) = job.filter(|job| is_waiting_run(job)) {
                let user = quotas::user_of(job).to_owned();
                *self.waiting_by_user.entry(user.clone()).or_default() += 1;
                self.waiting.insert(key.job, user);
            }
        }
        self.view = view;
        // The index would hold the records of a drained queue until the next list, and is now cheaper to build than to update.
        let index = self.index.get_mut();
        if index.waiting > 2 * self.waiting.len() {
            *index = ListIndex::default();
        }
    }

    /// Returns the number of a user's runs that have not started.
    pub(crate) fn waiting_runs(&self, user: &str) -> u64 {
        self.waiting_by_user.get(user).copied().unwrap_or(0)
    }

    /// Returns the jobs that a node owns or that are placed on one, without visiting those that wait for a node.
    pub(crate) fn hosted(&self) -> Result<Jobs, Rejection> {
        let mut ids = self.placed.clone();
        ids.extend(self.view.keys::<JobOwnerKey>()?.into_iter().map(|key| key.job));
        let with_record = |id: JobId| self.jobs.get(&JobKey::new(&id)).map(|job| (id, job.clone()));
        Ok(ids.into_iter().filter_map(with_record).collect())
    }

    /// Indexes a view of the watch cache for lists. This snapshot's own view may lack the runs.
    pub(crate) fn indexed(&self, view: &View) -> IndexedWork {
        let mut index = self.index.lock();
        index.waiting = self.waiting.len();
        index.live.at(view, &self.jobs)
    }

    /// Counts the capacity and the load of every live node.
    pub(crate) fn load(&self) -> Result<BTreeMap<NodeRef, NodeLoad>, Rejection> {
        count_load(&self.view, self.hosted()?.iter().map(|(id, job)| (id, &job.value)))
    }

    /// Returns the view that the jobs were parsed from. It also has the nodes, owners and cancel requests.
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    pub(crate) fn parsed(&self) -> &Parsed<JobKey> {
        &self.jobs
    }

    /// Iterates over the jobs in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&JobId, &Arc<Stored<Job>>)> {
        self.jobs.iter().map(|(key, job)| (&key.job, job))
    }

    /// Returns each job with its owner, oldest first.
    pub(crate) fn joined(&self) -> Result<Vec<JobView>, Rejection> {
        jobs_among(&self.view, self.iter().map(|(id, job)| (id.clone(), job.clone())))
    }

    /// Counts the slots of every live node.
    pub(crate) fn slots(&self) -> Result<BTreeMap<NodeRef, NodeSlots>, Rejection> {
        count_slots(&self.view, self.hosted()?.iter().map(|(id, job)| (id, &job.value)))
    }
}

/// The most recent [`JobSnapshot`]. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct JobCache(Arc<RwLock<JobSnapshot>>);

impl JobCache {
    /// Returns the jobs of this view or a later one. Do not hold the guard across an await: it blocks all updates.
    pub(crate) async fn at(&self, view: View) -> OwnedRwLockReadGuard<JobSnapshot> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_application_itself_is_a_waiting_run() {
        let stored: serde_json::Value =
            serde_json::from_str(include_str!("../../../../domain/records/testdata/flink-replacements.json"))
                .unwrap();
        for (name, expected) in [("job", true), ("standby", false), ("replacement", false)] {
            let mut job: Job = kv_client::record::from_bytes(stored[name].to_string().as_bytes()).unwrap();
            job.attempt = 0;
            assert_eq!(is_waiting_run(&job), expected, "{name}");
        }
    }
}
