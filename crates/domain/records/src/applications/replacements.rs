//! Starts the replacement of a process before that process ends: a standby JobManager, or a TaskManager for a drain.
//!
//! A standby JobManager has a job like a TaskManager's, which holds its capacity. Its process is the application's next
//! attempt, which waits. Once the application has no owner, and so no process (P5), the scheduler places it on the
//! standby's node. The new owner takes over the process, and the standby's job starts again on another node.
//!
//! A replacement is optional. A process whose replacement finds no capacity leaves its node without it. This module
//! decides only which jobs exist; the scheduler decides whether a standby gets or keeps capacity.
//!
//! A drain replaces a TaskManager in three steps:
//!
//! 1. A dispatcher creates the new TaskManager, and records the two as a pair ([`Replace::Begin`]).
//! 2. The old one's node waits until all replacements are ready ([`Readiness`]), takes a checkpoint and releases its job.
//! 3. A dispatcher removes one of the pair from the application ([`Replace::Settle`]), and the tracker cancels that one.

use std::collections::BTreeMap;

use kv_types::Revision;

use super::location::{ClosedNodes, Location};
use super::ports::fixed_port;
use super::size::is_reactive;
use super::steps::live;
use crate::jobs::Restart;
use crate::jobs::task_manager::{
    MAX_TASK_MANAGERS, create_task_manager, new_standby_job_manager, new_task_manager,
    task_managers_per_transaction,
};
use crate::keys::{DeadTaskManagerKey, JobKey};
use crate::names::JobId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Application, IndexEntry, Job, JobState, Leaving};
use crate::rejection::Rejection;
use crate::view::View;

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

/// A change of an application's replacements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Replace {
    /// Gives it a standby JobManager.
    AddStandby,
    /// Removes its standby JobManager, which has ended or was only for a drain.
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
    pub(crate) fn decide(&self, closed: &ClosedNodes) -> Option<Replace> {
        let Self { application, job_manager, members, .. } = *self;
        let surplus: Vec<u32> =
            application.leaving.iter().filter_map(|leaving| self.surplus_of(leaving, closed)).collect();
        if !surplus.is_empty() {
            return Some(Replace::Settle(surplus));
        }
        // Any move restarts the job, so the processes on cordoned nodes use the restart that a drain causes anyway.
        let is_moving = self.is_replaced_first
            && (job_manager.is_on(&closed.draining)
                || self.task_managers().any(|(_, location)| location.is_on(&closed.draining)));
        let is_on_closed_node = job_manager.is_on(&closed.all);
        let always_has_standby = application.keeps_standby_job_manager;
        match application.standby_job_manager {
            // Its job has ended, for example because the scheduler needed its capacity. The next step may add another.
            Some(number) if !members.contains_key(&number) => Some(Replace::RemoveStandby),
            // The move is complete, or the drain was cancelled. A JobManager that has been released is on no closed node
            // either, but is about to need its standby, so it must be running.
            Some(_) if job_manager.is_running && !always_has_standby && !is_on_closed_node => {
                Some(Replace::RemoveStandby)
            }
            None if job_manager.is_running && (always_has_standby || (is_moving && is_on_closed_node)) => {
                Some(Replace::AddStandby)
            }
            // The scheduler places standbys last. A new TaskManager, perhaps only a spare one, could otherwise take the last
            // capacity to which the JobManager can move.
            Some(number) if is_on_closed_node && members[&number].is_undecided => None,
            _ if is_moving => self.begin(closed),
            _ => None,
        }
    }

    fn task_managers(&self) -> impl Iterator<Item = (u32, &Location)> {
        self.application.task_managers.iter().filter_map(|number| Some((*number, *self.members.get(number)?)))
    }

    /// Pairs each running TaskManager on a closed node with the number of a new one, up to the limit of TaskManagers.
    fn begin(&self, closed: &ClosedNodes) -> Option<Replace> {
        let Application { leaving, task_managers, last_number, .. } = self.application;
        let mut free_numbers =
            (last_number + 1..).take(MAX_TASK_MANAGERS.saturating_sub(task_managers.len()));
        let mut pairs = Vec::new();
        for (number, location) in self.task_managers() {
            let is_paired = leaving.iter().any(|pair| pair.has(number));
            if is_paired || !location.is_running || !location.is_on(&closed.all) {
                continue;
            }
            if let Some(node) = location.node.clone()
                && let Some(replacement) = free_numbers.next()
            {
                pairs.push((
                    Leaving { number, node, epoch: location.epoch, replacement, extra: Default::default() },
                    location.series_number,
                ));
            }
        }
        if pairs.is_empty() { None } else { Some(Replace::Begin(pairs)) }
    }

    /// Returns the one of a TaskManager and its replacement that is no longer needed.
    fn surplus_of(&self, leaving: &Leaving, closed: &ClosedNodes) -> Option<u32> {
        let Some(old) = self.members.get(&leaving.number) else { return Some(leaving.number) };
        let Some(new) = self.members.get(&leaving.replacement) else { return Some(leaving.replacement) };
        // The epoch tells the attempt that was to leave from a later one: the scheduler may have started the old job
        // again on another node before this step.
        let has_left = !old.is_running || old.epoch != leaving.epoch;
        if !has_left {
            let is_drain_cancelled = !old.is_on(&closed.all);
            return if is_drain_cancelled { Some(leaving.replacement) } else { None };
        }
        // If the replacement has no node, the old job stays. It is ahead in the queue, so it gets the capacity that it
        // has just freed. The replacement could lose that to a job that was submitted in between.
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
    let Some((found, mut application)) = live(view, id)? else { return Ok(Plan::already(())) };
    // Every dispatcher decides from its own cache. Applying the same change twice would create two replacements.
    if application != due.before {
        return Ok(Plan::already(()));
    }
    let create =
        |(member, mut job): (JobId, Job), replaces_epoch: Revision, inherited_number: Option<u32>| {
            if let Some(own) = job.task_manager_mut() {
                own.replaces_epoch = replaces_epoch;
                own.inherited_number = inherited_number;
            }
            create_task_manager(&member, &job)
        };
    let mut txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &found);
    match &due.change {
        Replace::AddStandby => {
            application.last_number += 1;
            application.standby_job_manager = Some(application.last_number);
            let standby =
                new_standby_job_manager((id, &found), &application, application.last_number, now_ms)?;
            txn = txn.and(create(standby, Location::of(&found).epoch, None));
        }
        Replace::RemoveStandby => application.standby_job_manager = None,
        Replace::Begin(pairs) => {
            for (leaving, series_number) in pairs.iter().take(task_managers_per_transaction(&found)) {
                application.last_number = leaving.replacement;
                application.task_managers.push(leaving.replacement);
                application.leaving.push(leaving.clone());
                let new = new_task_manager((id, &found), &application, leaving.replacement, now_ms)?;
                txn = txn.and(create(new, leaving.epoch, *series_number));
            }
        }
        Replace::Settle(surplus) => {
            // The scheduler tells the JobManager of a dead TaskManager when it places that job again. An old TaskManager
            // that is removed first is never placed again, and Flink would wait for its heartbeats to time out.
            for left in application
                .leaving
                .iter()
                .filter(|pair| surplus.contains(&pair.number))
                .take(task_managers_per_transaction(&found))
            {
                let key = DeadTaskManagerKey { application: id.clone(), number: left.number };
                txn = txn.put(&key, &IndexEntry::default());
            }
            application.retain_task_managers(|number| !surplus.contains(&number));
        }
    }
    let mut job = found.value.clone();
    job.update_application(application);
    Ok(txn.put_job(id, Some(&found.value), &job).returning(()))
}

/// How far the replacements for a drain have come. The greatest of their values is that of all, so a node keeps
/// waiting for one that is starting, even if another finds no node.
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
    /// `registered` has the names of the TaskManagers that the JobManager knows. Scope: [`super::move_scope`].
    pub fn of(view: &View, (id, job): (&JobId, &Job), registered: &[String]) -> Result<Self, Rejection> {
        let (application, closed) =
            (job.application().cloned().unwrap_or_default(), ClosedNodes::of(view)?.all);
        let locate = |number| Location::of_member(view, id, number);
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
