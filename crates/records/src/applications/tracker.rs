//! Finds the steps that are due, from a dispatcher's watch cache.

use std::collections::{BTreeMap, BTreeSet};

use super::replacements::{ClosedNodes, Location, Processes, Replace, Replacement, has_replacements};
use crate::jobs::sibling::{Sibling, sibling};
use crate::keys::{DeploymentKey, FlinkApplicationKey, JobCancelKey, JobKey};
use crate::names::JobId;
use crate::parsed::{Changes, mod_revision};
use crate::record::{Application, Hold};
use crate::refusal::Rejection;
use crate::view::View;

/// A step for one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Due {
    /// [`super::prepare`].
    Prepare,
    /// [`super::resize`], of an application that has the TaskManagers with these numbers.
    Resize(Vec<u32>),
    /// Cancel a TaskManager that its application no longer needs.
    Cancel,
    /// [`super::clean_up`].
    CleanUp,
}

/// Follows the live jobs of all applications. Its cost depends on those alone, and on the changes of other jobs.
#[derive(Default)]
pub struct Tracker {
    jobs: Changes<JobKey>,
    /// With the number of TaskManagers that each needs.
    applications: BTreeMap<JobId, (Application, usize)>,
    /// The application and the number of each.
    task_managers: BTreeMap<JobId, (JobId, u32)>,
    /// Of the jobs in both maps.
    locations: BTreeMap<JobId, Location>,
    replaced_first: BTreeSet<JobId>,
    lacking_slots: BTreeSet<JobId>,
    /// Such a job may belong to any application.
    unreadable: BTreeSet<JobId>,
}

impl Tracker {
    /// Returns the steps that are due in a view with all live jobs, cancel requests, application records and deployments.
    pub fn due(&mut self, view: &View) -> Result<Vec<(JobId, Due)>, Rejection> {
        self.update(view);
        let (recorded, mut due) = (view.keys::<FlinkApplicationKey>()?, Vec::new());
        let mut live: BTreeMap<&JobId, BTreeSet<u32>> = BTreeMap::new();
        for (id, (application, number)) in &self.task_managers {
            live.entry(application).or_default().insert(*number);
            // They end while their JobManager shuts down, because a deployment's next job waits for all of them.
            let owner = self.applications.get(application).filter(|(it, _)| it.outcome.is_none());
            let is_needed = owner.is_some_and(|(it, _)| {
                it.task_managers.contains(number) || it.standby_job_manager == Some(*number)
            });
            if !is_needed
                && !self.unreadable.contains(application)
                && mod_revision(view, &JobCancelKey::new(id)) == 0
            {
                due.push((id.clone(), Due::Cancel));
            }
        }
        for (id, (application, wanted)) in &self.applications {
            let numbers = &application.task_managers;
            let is_complete = || {
                (numbers.len() == *wanted || (numbers.len() > *wanted && application.slots > 0))
                    && numbers.iter().all(|it| live.get(id).is_some_and(|all| all.contains(it)))
            };
            // P9: no process of a deployment's earlier job is left when the next job starts.
            let earlier =
                || recorded.iter().filter(|key| sibling(id, key.job.as_str()) == Some(Sibling::Earlier));
            let has_ended = |key: &FlinkApplicationKey| {
                // A held job that is being cancelled is not the deployment's any more.
                self.applications.get(&key.job).is_none_or(|(it, _)| it.hold.is_some())
            };
            if !application.prepared {
                let may_start = application.hold.is_some() || !earlier().any(has_ended);
                due.extend(may_start.then(|| (id.clone(), Due::Prepare)));
            } else if application.last_number > 0 && application.outcome.is_none() && !is_complete() {
                due.push((id.clone(), Due::Resize(numbers.clone())));
            }
        }
        let is_over = |id: &JobId| {
            !self.applications.contains_key(id) && !live.contains_key(id) && !self.unreadable.contains(id)
        };
        let mut over: BTreeSet<&JobId> =
            recorded.iter().map(|key| &key.job).filter(|id| is_over(id)).collect();
        if !over.is_empty() {
            // A deployment has yet to read its job's newest state from Flink's keys.
            for (_, deployment) in view.all::<DeploymentKey>()? {
                over.retain(|id| deployment.job() != Some(id));
            }
        }
        due.extend(over.into_iter().map(|id| (id.clone(), Due::CleanUp)));
        Ok(due)
    }

    /// Returns the jobs for which [`super::release`] is due (P9), in a view like that of [`Self::due`].
    #[doc(hidden)]
    pub fn releasable(&mut self, view: &View) -> Result<Vec<JobId>, Rejection> {
        self.update(view);
        let mut due = Vec::new();
        for (id, _) in self.applications.iter().filter(|(_, (it, _))| it.hold == Some(Hold::Due)) {
            let is_earlier =
                |key: &FlinkApplicationKey| sibling(id, key.job.as_str()) == Some(Sibling::Earlier);
            due.extend((!view.keys::<FlinkApplicationKey>()?.iter().any(is_earlier)).then(|| id.clone()));
        }
        Ok(due)
    }

    /// Returns the jobs for which [`super::replace`] is due, in a view like that of [`Self::due`] with the nodes.
    #[doc(hidden)]
    pub fn replacements(&mut self, view: &View) -> Result<Vec<(JobId, Replacement)>, Rejection> {
        self.update(view);
        let mut members: BTreeMap<&JobId, BTreeMap<u32, &Location>> = BTreeMap::new();
        for (id, (application, number)) in &self.task_managers {
            members.entry(application).or_default().insert(*number, &self.locations[id]);
        }
        let (closed, mut due) = (ClosedNodes::of(view)?, Vec::new());
        for (id, (application, _)) in self.applications.iter().filter(|(_, (it, _))| it.outcome.is_none()) {
            let processes = Processes {
                application,
                is_replaced_first: self.replaced_first.contains(id),
                job_manager: &self.locations[id],
                members: &members.remove(id).unwrap_or_default(),
            };
            if let Some(change) = processes.decide(&closed) {
                due.push((id.clone(), Replacement { before: application.clone(), change }));
            }
        }
        if !due.is_empty() && !has_replacements(view)? {
            due.retain(|(_, step)| matches!(step.change, Replace::RemoveStandby | Replace::Settle(_)));
        }
        Ok(due)
    }

    /// Returns the jobs for which [`super::grant_graph_slots`] is due, as of the last call of [`Self::due`].
    #[doc(hidden)]
    pub fn lacking_slots(&self) -> &BTreeSet<JobId> {
        &self.lacking_slots
    }

    fn update(&mut self, view: &View) {
        for (JobKey { job: id }, record) in self.jobs.since(view) {
            self.applications.remove(&id);
            self.task_managers.remove(&id);
            self.locations.remove(&id);
            self.replaced_first.remove(&id);
            self.unreadable.remove(&id);
            self.lacking_slots.remove(&id);
            let Ok(record) = record else {
                self.unreadable.insert(id);
                continue;
            };
            let Some(job) = record.filter(|job| !job.state.is_terminal()) else { continue };
            if let Some(application) = job.application() {
                let wanted = application.task_managers_for(job.spec.parallelism);
                if job.lacks_graph_slots() {
                    self.lacking_slots.insert(id.clone());
                }
                if job.is_replaced_first() {
                    self.replaced_first.insert(id.clone());
                }
                self.locations.insert(id.clone(), Location::of(&job));
                self.applications.insert(id, (application, wanted));
            } else if let Some(own) = job.task_manager() {
                self.locations.insert(id.clone(), Location::of(&job));
                self.task_managers.insert(id, (own.application, own.number));
            }
        }
    }
}
