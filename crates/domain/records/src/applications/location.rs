//! Says where the processes of an application are. Dispatchers and nodes both decide a drain from this.
//!
//! A process is where its job is placed. The node of its last attempt would not do: a TaskManager that has left a drained
//! node and waits for another would still count as being there, and would take the processes of a cordoned node with it.

use std::collections::BTreeSet;

use kv_types::Revision;

use super::TaskManagerRow;
use crate::keys::{JobKey, NodeDrainKey};
use crate::names::JobId;
use crate::nodes;
use crate::record::{Job, JobState, TaskManager};
use crate::rejection::Rejection;
use crate::time::Now;
use crate::view::{Scope, View};

/// Where the job of a process is.
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub node: Option<String>,
    /// The epoch of its last attempt.
    pub epoch: Revision,
    pub is_running: bool,
    /// True until the scheduler has placed it, or has recorded why it cannot.
    pub is_undecided: bool,
    /// The number of a TaskManager in the labels of its metrics.
    pub series_number: Option<u32>,
}

impl Location {
    pub(crate) fn of(job: &Job) -> Self {
        Self {
            node: job.placed.as_ref().map(|placed| placed.node.clone()),
            epoch: job.attempts.last().map_or(0, |last| last.epoch),
            is_running: job.state == JobState::Running && job.placed.is_some(),
            is_undecided: job.placed.is_none() && job.waiting.is_none(),
            series_number: job.task_manager().map(|own| own.series_number()),
        }
    }

    /// Locates the TaskManager or the standby JobManager with this number, unless its job has ended.
    pub(crate) fn of_member(view: &View, application: &JobId, number: u32) -> Option<Self> {
        let member = view.readable(&JobKey { job: TaskManager::job_id(application, number) }).ok()??;
        if member.state.is_terminal() { None } else { Some(Self::of(&member)) }
    }

    pub(crate) fn is_on(&self, nodes: &BTreeSet<String>) -> bool {
        self.node.as_ref().is_some_and(|node| nodes.contains(node))
    }
}

/// The nodes that take no new jobs. It is empty while none of them is being drained, because cordons alone move nothing.
#[derive(Default)]
pub(super) struct ClosedNodes {
    /// The draining nodes and the cordoned ones.
    pub all: BTreeSet<String>,
    pub draining: BTreeSet<String>,
}

impl ClosedNodes {
    pub(crate) fn of(view: &View) -> Result<Self, Rejection> {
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

/// Selects the records that [`Job::must_move`] and [`super::Readiness::of`] read.
pub fn move_scope(id: &JobId, job: &Job) -> Scope {
    TaskManagerRow::scope(id, job).and_all::<NodeDrainKey>()
}

impl Job {
    /// True if the application's JobManager or one of its TaskManagers is on a node that it must leave now. The standby
    /// JobManager does not count, because it moves without a restart of the job.
    pub fn must_move(&self, view: &View, id: &JobId, now: impl Into<Now>) -> bool {
        let now = now.into();
        let numbers = self.task_manager_numbers().iter().copied();
        let task_managers = numbers.filter_map(|number| Location::of_member(view, id, number));
        let mut hosts = task_managers.chain([Location::of(self)]).filter_map(|location| location.node);
        hosts.any(|node| nodes::must_leave(view, &node, self, now))
    }
}
