//! Finds the steps that are due, from a dispatcher's watch cache.

use std::collections::{BTreeMap, BTreeSet};

use super::location::{ClosedNodes, Location};
use super::replacements::{Processes, Replacement};
use crate::jobs::sibling::{Sibling, sibling};
use crate::keys::{DeploymentKey, FlinkApplicationKey, JobCancelKey, JobKey};
use crate::names::JobId;
use crate::parsed::{Changes, mod_revision};
use crate::record::{Application, Hold};
use crate::rejection::Rejection;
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

struct LiveApplication {
    application: Application,
    /// The number of TaskManagers that it needs.
    wanted: usize,
    is_replaced_first: bool,
}

impl LiveApplication {
    /// True if it needs the process with this number. Once the job has an outcome, its processes end while the JobManager
    /// shuts down, because a deployment's next job waits for all of them.
    fn needs(&self, number: u32) -> bool {
        let Application { outcome, task_managers, standby_job_manager, .. } = &self.application;
        outcome.is_none() && (task_managers.contains(&number) || *standby_job_manager == Some(number))
    }

    /// `live` has the numbers of its processes whose jobs have not ended.
    fn needs_resize(&self, live: Option<&BTreeSet<u32>>) -> bool {
        let Application { outcome, task_managers, last_number, slots, .. } = &self.application;
        // The scheduler creates the first TaskManagers, so that all are placed together with the JobManager.
        if *last_number == 0 || outcome.is_some() {
            return false;
        }
        // With slots of its own, the job's owner removes the surplus, because only it knows which have no tasks.
        let has_surplus = task_managers.len() > self.wanted && *slots == 0;
        let are_all_live = task_managers.iter().all(|number| live.is_some_and(|live| live.contains(number)));
        task_managers.len() < self.wanted || has_surplus || !are_all_live
    }
}

/// True for the record of an earlier job of the deployment of `id`. It exists for as long as that job may have a process.
fn is_earlier(id: &JobId, key: &FlinkApplicationKey) -> bool {
    sibling(id, key.job.as_str()) == Some(Sibling::Earlier)
}

/// Follows the live jobs of all applications. Its cost depends on those alone, and on the changes of other jobs.
#[derive(Default)]
pub struct Tracker {
    jobs: Changes<JobKey>,
    applications: BTreeMap<JobId, LiveApplication>,
    /// The application and the number of each TaskManager and standby JobManager.
    members: BTreeMap<JobId, (JobId, u32)>,
    /// Of the jobs in both maps.
    locations: BTreeMap<JobId, Location>,
    lacking_slots: BTreeSet<JobId>,
    /// Such a job may belong to any application.
    unreadable: BTreeSet<JobId>,
}

impl Tracker {
    /// Returns the steps that are due in a view with all live jobs, cancel requests, application records and deployments.
    pub fn due(&mut self, view: &View) -> Result<Vec<(JobId, Due)>, Rejection> {
        self.update(view);
        let recorded = view.keys::<FlinkApplicationKey>()?;
        let mut due = Vec::new();
        let mut live: BTreeMap<&JobId, BTreeSet<u32>> = BTreeMap::new();
        for (id, (application, number)) in &self.members {
            live.entry(application).or_default().insert(*number);
            let is_needed = self.applications.get(application).is_some_and(|owner| owner.needs(*number));
            if !is_needed
                && !self.unreadable.contains(application)
                && mod_revision(view, &JobCancelKey::new(id)) == 0
            {
                due.push((id.clone(), Due::Cancel));
            }
        }
        for (id, found) in &self.applications {
            let application = &found.application;
            if !application.prepared {
                // P9: the TaskManagers of an earlier job can outlive its record's end, and would process beside the new job.
                // A held job processes nothing, and waits for them at its release instead.
                let must_wait = application.hold.is_none()
                    && recorded.iter().any(|key| is_earlier(id, key) && self.is_ending(&key.job));
                if !must_wait {
                    due.push((id.clone(), Due::Prepare));
                }
            } else if found.needs_resize(live.get(id)) {
                due.push((id.clone(), Due::Resize(application.task_managers.clone())));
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

    /// True if an earlier job of a deployment has ended, or is a held one, which the deployment has then cancelled.
    fn is_ending(&self, id: &JobId) -> bool {
        self.applications.get(id).is_none_or(|found| found.application.hold.is_some())
    }

    /// Returns the jobs for which [`super::release`] is due (P9), in a view like that of [`Self::due`].
    pub fn releasable(&mut self, view: &View) -> Result<Vec<JobId>, Rejection> {
        self.update(view);
        let mut due = Vec::new();
        for (id, found) in &self.applications {
            if found.application.hold == Some(Hold::Due)
                && !view.keys::<FlinkApplicationKey>()?.iter().any(|key| is_earlier(id, key))
            {
                due.push(id.clone());
            }
        }
        Ok(due)
    }

    /// Returns the jobs for which [`super::replace`] is due, in a view like that of [`Self::due`] with the nodes.
    pub fn replacements(&mut self, view: &View) -> Result<Vec<(JobId, Replacement)>, Rejection> {
        self.update(view);
        let mut members: BTreeMap<&JobId, BTreeMap<u32, &Location>> = BTreeMap::new();
        for (id, (application, number)) in &self.members {
            members.entry(application).or_default().insert(*number, &self.locations[id]);
        }
        let closed = ClosedNodes::of(view)?;
        let mut due = Vec::new();
        for (id, LiveApplication { application, is_replaced_first, .. }) in &self.applications {
            if application.outcome.is_some() {
                continue;
            }
            let processes = Processes {
                application,
                is_replaced_first: *is_replaced_first,
                job_manager: &self.locations[id],
                members: &members.remove(id).unwrap_or_default(),
            };
            let Some(change) = processes.decide(&closed) else { continue };
            due.push((id.clone(), Replacement { before: application.clone(), change }));
        }
        Ok(due)
    }

    /// Returns the jobs for which [`super::grant_graph_slots`] is due, as of the last call of [`Self::due`].
    pub fn lacking_slots(&self) -> &BTreeSet<JobId> {
        &self.lacking_slots
    }

    fn update(&mut self, view: &View) {
        for (JobKey { job: id }, record) in self.jobs.since(view) {
            self.applications.remove(&id);
            self.members.remove(&id);
            self.locations.remove(&id);
            self.unreadable.remove(&id);
            self.lacking_slots.remove(&id);
            let Ok(record) = record else {
                self.unreadable.insert(id);
                continue;
            };
            let Some(job) = record.filter(|job| !job.state.is_terminal()) else { continue };
            if let Some(application) = job.application() {
                let wanted = job.wanted_task_managers(application);
                if job.lacks_graph_slots() {
                    self.lacking_slots.insert(id.clone());
                }
                self.locations.insert(id.clone(), Location::of(&job));
                self.applications.insert(
                    id,
                    LiveApplication {
                        application: application.clone(),
                        wanted,
                        is_replaced_first: job.is_replaced_first(),
                    },
                );
            } else if let Some(own) = job.task_manager() {
                self.locations.insert(id.clone(), Location::of(&job));
                self.members.insert(id, (own.application.clone(), own.number));
            }
        }
    }
}
