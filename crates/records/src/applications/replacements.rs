//! Starts the replacement of a process before that process ends: a standby JobManager, or a TaskManager for a drain.
//!
//! A standby JobManager has a job like a TaskManager's, which holds its capacity. Its process is the application's next
//! attempt, which waits. Once the application has no owner, and so no process (P5), the scheduler places it on the
//! standby's node. The new owner takes over the process, and the standby's job starts again on another node.
//!
//! A replacement is optional. A process whose replacement finds no capacity leaves its node without it.

use std::collections::{BTreeMap, BTreeSet};

use meta_types::Revision;

use super::ports::fixed_port;
use super::size::is_reactive;
use super::steps::live;
use crate::jobs::Restart;
use crate::jobs::task_manager::{
    MAX_TASK_MANAGERS, create_task_manager, new_standby_job_manager, new_task_manager,
    task_managers_per_transaction,
};
use crate::keys::{DeadTaskManagerKey, JobKey, NodeDrainKey};
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, Steps};
use crate::record::{Application, Capability, IndexEntry, Job, JobState, Leaving, TaskManager};
use crate::refusal::Rejection;
use crate::view::{Scope, View};

/// Where the job of a process is.
#[derive(Debug, Clone)]
pub(super) struct Location {
    node: Option<String>,
    /// That of its last attempt.
    epoch: Revision,
    is_running: bool,
    /// True once the scheduler has found no node or no quota for it.
    is_blocked: bool,
    series_number: Option<u32>,
}

impl Location {
    pub fn of(job: &Job) -> Self {
        Self {
            node: job.placed.as_ref().map(|placed| placed.node.clone()),
            epoch: job.attempts.last().map_or(0, |last| last.epoch),
            is_running: job.state == JobState::Running && job.placed.is_some(),
            is_blocked: job.state != JobState::Running
                && job.placed.is_none()
                && job.pause_ms.is_none()
                && job.waiting.is_some(),
            series_number: job.task_manager().map(|own| own.series_number()),
        }
    }

    fn is_on(&self, nodes: &BTreeSet<String>) -> bool {
        self.node.as_ref().is_some_and(|node| nodes.contains(node))
    }
}

/// The nodes that take no new jobs. It is empty while none of them is being drained.
#[derive(Default)]
pub(super) struct ClosedNodes {
    all: BTreeSet<String>,
    /// Without those that are only cordoned.
    draining: BTreeSet<String>,
}

impl ClosedNodes {
    pub fn of(view: &View) -> Result<Self, Rejection> {
        let mut closed = Self::default();
        for NodeDrainKey { node } in view.keys()? {
            if !nodes::is_cordoned(view, &node)? {
                closed.draining.insert(node.clone());
            }
            closed.all.insert(node);
        }
        Ok(if closed.draining.is_empty() { Self::default() } else { closed })
    }
}

#[doc(hidden)]
impl Job {
    /// True for an application whose processes wait for their replacements before they leave a node. The reactive mode
    /// would rescale onto a replacement.
    pub fn is_replaced_first(&self) -> bool {
        self.state == JobState::Running
            && self.forbids(Restart::Move).is_none()
            && !nodes::is_batch(self)
            && !is_reactive(&self.spec.configuration)
            && fixed_port(&self.spec.configuration).is_none()
    }
}

/// False while a process of an earlier release is registered, which would remove a replacement as surplus.
pub fn has_replacements(view: &View) -> Result<bool, Rejection> {
    Ok(nodes::live(view)?.iter().all(|(_, node)| node.capabilities().contains(Capability::REPLACEMENTS)))
}

/// A change of an application's replacements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Replace {
    /// Gives it a standby JobManager.
    AddStandby,
    /// Removes its standby JobManager, which has ended, was only for a drain, or must yield its capacity.
    RemoveStandby,
    /// Starts a replacement for each of these TaskManagers, which inherits the number of its series.
    Begin(Vec<(Leaving, Option<u32>)>),
    /// Removes these TaskManagers, each of which is a leaving one or its replacement.
    Settle(Vec<u32>),
}

/// The live processes of one application.
pub(super) struct Processes<'a> {
    pub application: &'a Application,
    pub is_replaced_first: bool,
    pub job_manager: &'a Location,
    /// The TaskManagers and the standby JobManager, by their numbers.
    pub members: &'a BTreeMap<u32, &'a Location>,
}

impl Processes<'_> {
    /// Returns the next change, if one is due.
    pub fn decide(&self, closed: &ClosedNodes) -> Option<Replace> {
        let Self { application, job_manager, members, .. } = *self;
        let surplus: Vec<u32> =
            application.leaving.iter().filter_map(|leaving| self.surplus_of(leaving, closed)).collect();
        if !surplus.is_empty() {
            return Some(Replace::Settle(surplus));
        }
        // The processes on cordoned nodes leave together with one on a draining node.
        let is_moving = self.is_replaced_first
            && (job_manager.is_on(&closed.draining)
                || self.task_managers().any(|(_, location)| location.is_on(&closed.draining)));
        let is_closed = job_manager.is_on(&closed.all);
        let is_kept = application.keeps_standby_job_manager;
        // A TaskManager needs the capacity more than a standby does.
        let own = || {
            self.task_managers()
                .filter(|(number, _)| !application.leaving.iter().any(|pair| pair.replacement == *number))
        };
        let lacks_capacity = job_manager.node.is_some() && own().any(|(_, location)| location.is_blocked);
        let is_complete = job_manager.is_running && own().all(|(_, location)| location.node.is_some());
        match application.standby_job_manager {
            Some(number) if lacks_capacity || !members.contains_key(&number) => Some(Replace::RemoveStandby),
            Some(_) if job_manager.is_running && !is_kept && !is_closed => Some(Replace::RemoveStandby),
            None if is_complete && (is_kept || (is_moving && is_closed)) => Some(Replace::AddStandby),
            _ if is_moving => self.begin(closed),
            _ => None,
        }
    }

    fn task_managers(&self) -> impl Iterator<Item = (u32, &Location)> {
        self.application.task_managers.iter().filter_map(|number| Some((*number, *self.members.get(number)?)))
    }

    fn begin(&self, closed: &ClosedNodes) -> Option<Replace> {
        let Application { leaving, task_managers, last_number, .. } = self.application;
        let unreplaced = self.task_managers().filter(|(number, location)| {
            location.is_running
                && location.is_on(&closed.all)
                && !leaving.iter().any(|pair| pair.has(*number))
        });
        let numbers = (last_number + 1..).take(MAX_TASK_MANAGERS.saturating_sub(task_managers.len()));
        let pair = |((number, location), replacement): ((u32, &Location), u32)| {
            let leaving =
                Leaving { number, node: location.node.clone()?, epoch: location.epoch, replacement };
            Some((leaving, location.series_number))
        };
        let pairs: Vec<_> = unreplaced.zip(numbers).filter_map(pair).collect();
        (!pairs.is_empty()).then_some(Replace::Begin(pairs))
    }

    /// Returns the one of a TaskManager and its replacement that is no longer needed.
    fn surplus_of(&self, leaving: &Leaving, closed: &ClosedNodes) -> Option<u32> {
        let Some(old) = self.members.get(&leaving.number) else { return Some(leaving.number) };
        let Some(new) = self.members.get(&leaving.replacement) else { return Some(leaving.replacement) };
        if old.is_running && old.epoch == leaving.epoch {
            return (!old.is_on(&closed.all)).then_some(leaving.replacement);
        }
        // If both wait for capacity, the older job is ahead in the queue.
        Some(if new.node.is_some() { leaving.number } else { leaving.replacement })
    }
}

/// A change, with the state of the application for which it was decided.
#[derive(Debug, Clone)]
pub struct Replacement {
    pub(super) before: Application,
    pub(super) change: Replace,
}

/// Writes a change, unless the application has changed since. A process that leaves its record is then cancelled.
/// Scope: the job's key.
pub fn replace(view: &View, id: &JobId, due: &Replacement, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let Some((found, mut application)) = live(view, id)?.filter(|(_, current)| *current == due.before) else {
        return Ok(Plan::already(()));
    };
    let create =
        |(member, mut job): (JobId, Job), replaces_epoch: Revision, inherited_number: Option<u32>| {
            job.set_task_manager(job.task_manager().map(|own| TaskManager {
                replaces_epoch,
                inherited_number,
                ..own
            }));
            create_task_manager(&member, &job)
        };
    let mut steps = Steps::new().unchanged(&JobKey::new(id), &found);
    match &due.change {
        Replace::AddStandby => {
            application.last_number += 1;
            application.standby_job_manager = Some(application.last_number);
            let standby =
                new_standby_job_manager((id, &found), &application, application.last_number, now_ms)?;
            steps = steps.and(create(standby, Location::of(&found).epoch, None));
        }
        Replace::RemoveStandby => application.standby_job_manager = None,
        Replace::Begin(pairs) => {
            for (leaving, series_number) in pairs.iter().take(task_managers_per_transaction(&found)) {
                application.last_number = leaving.replacement;
                application.task_managers.push(leaving.replacement);
                application.leaving.push(leaving.clone());
                let new = new_task_manager((id, &found), &application, leaving.replacement, now_ms)?;
                steps = steps.and(create(new, leaving.epoch, *series_number));
            }
        }
        Replace::Settle(surplus) => {
            // One that has crashed is not placed again, which is when a death is otherwise reported.
            for left in application
                .leaving
                .iter()
                .filter(|pair| surplus.contains(&pair.number))
                .take(task_managers_per_transaction(&found))
            {
                let key = DeadTaskManagerKey { application: id.clone(), number: left.number };
                steps = steps.put(&key, &IndexEntry::default());
            }
            application.retain_task_managers(|number| !surplus.contains(&number));
        }
    }
    let mut job = found.value.clone();
    job.set_application(Some(application));
    Ok(steps.put_job(id, Some(&found.value), &job).answer(()))
}

/// How far the replacements for a drain have come. The greatest of their values is that of all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// They can take over.
    Ready,
    /// One has no job yet, or no node.
    Unplaced,
    /// One is starting on its node.
    Starting,
}

impl Readiness {
    /// Selects the records that [`Self::of`] reads.
    pub fn scope(id: &JobId, job: &Job) -> Scope {
        super::TaskManagerRow::scope(id, job).and_all::<NodeDrainKey>()
    }

    /// `registered` has the names of the TaskManagers that the JobManager knows.
    pub fn of(view: &View, (id, job): (&JobId, &Job), registered: &[String]) -> Result<Self, Rejection> {
        let (application, closed) = (job.application().unwrap_or_default(), ClosedNodes::of(view)?.all);
        let locate = |number: u32| {
            let member = view.readable(&JobKey { job: TaskManager::job_id(id, number) }).ok()??;
            Some(Location::of(&member))
        };
        let progress = |replacement: Option<u32>| {
            let Some((number, location)) = replacement.zip(replacement.and_then(locate)) else {
                return Self::Unplaced;
            };
            let is_ready = if replacement == application.standby_job_manager {
                location.is_running
            } else {
                registered.contains(&format!("taskmanager-{number}"))
            };
            if location.node.is_none() || location.is_on(&closed) {
                Self::Unplaced
            } else if is_ready {
                Self::Ready
            } else {
                Self::Starting
            }
        };
        let mut all = if Location::of(job).is_on(&closed) {
            progress(application.standby_job_manager)
        } else {
            Self::Ready
        };
        for number in &application.task_managers {
            if locate(*number).is_some_and(|location| location.is_on(&closed)) {
                let pair = application.leaving.iter().find(|pair| pair.number == *number);
                all = all.max(progress(pair.map(|pair| pair.replacement)));
            }
        }
        Ok(all)
    }
}
