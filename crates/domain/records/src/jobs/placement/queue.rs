//! Holds the waiting jobs in *lines*. The jobs of a line are interchangeable for placement, so if its first job cannot
//! start, none can, and all have the same wait reason.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use kv_types::Revision;

use super::gang::Gang;
use super::node::Shape;
use crate::names::JobId;
use crate::record::{Caps, Job, JobKind, WaitReason};

/// A job's position in the queue: its priority, its create revision and its id.
pub(super) type Position = (Reverse<u32>, Revision, JobId);

/// How long a line's new cause must last before its jobs' records are rewritten, and how much longer for each job.
/// A cause that alternates thus costs at most 100 writes a second.
const SETTLE_MS: u64 = 250;
const SETTLE_MS_PER_JOB: u64 = 10;

/// What the jobs of a line have in common.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct LineKey {
    pub shape: Shape,
    pub user: String,
    pub time_limit_ms: Option<u64>,
    /// The wait reason of jobs that no node could start now, for lack of a secret or a package.
    pub obstacle: Option<String>,
    /// The TaskManagers that are placed together with each job.
    pub gang: Option<Gang>,
    pub partner: Option<Partner>,
}

/// The other job of a JobManager and its standby.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Partner {
    /// The application goes to the node of this standby, whose capacity and share of the quota it takes over.
    Standby(JobId),
    /// The standby avoids the node of this application.
    Leader(JobId),
}

impl Partner {
    pub(crate) fn of(id: &JobId, job: &Job) -> Option<Self> {
        match &job.kind {
            JobKind::Standby(standby) => Some(Self::Leader(standby.application.clone())),
            _ => job.standby_job(id).map(Self::Standby),
        }
    }
}

impl LineKey {
    /// True for a standby JobManager.
    pub(crate) fn is_standby(&self) -> bool {
        matches!(self.partner, Some(Partner::Leader(_)))
    }
}

/// Why the first job of a line was not placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Obstacle,
    /// No node suits it.
    Unsatisfiable,
    /// No suitable node has the capacity now.
    Busy,
    /// It would delay a job that is ahead of it.
    Reserved,
    Quota(Caps),
    /// It is a standby JobManager, and no node but that of its JobManager has capacity left over.
    NoOtherNode,
    /// It is a standby JobManager, and its JobManager has no node.
    NoJobManager,
}

#[derive(Debug, Default)]
pub(super) struct Line {
    pub jobs: BTreeSet<Position>,
    /// The jobs whose records may lack the line's reason.
    pub unexplained: BTreeSet<Position>,
    /// The cause that the records are to show, and its text.
    pub reason: Option<(Cause, WaitReason)>,
    /// Since when every round has found another cause.
    differs_since_ms: Option<u64>,
    /// When the last [`BURST_JOBS`] new jobs arrived, oldest first.
    arrivals_ms: VecDeque<u64>,
}

/// A line has a burst while this many new jobs have arrived within [`BURST_MS`].
const BURST_JOBS: usize = 256;
const BURST_MS: u64 = 1_000;
/// The jobs at the front of a line that get their reason even during a burst.
const FRONT_JOBS: usize = 32;

impl Line {
    /// Returns when the line's burst ends if no other job arrives, or `None` if it has no burst.
    pub(crate) fn burst_until(&self, now_ms: u64) -> Option<u64> {
        let end_ms = self.arrivals_ms.front()? + BURST_MS;
        (self.arrivals_ms.len() == BURST_JOBS && now_ms < end_ms).then_some(end_ms)
    }

    /// Returns the jobs whose reason is to be written now. Most of a burst waits for its end, because writing a job's reason
    /// costs as much as admitting another, for which a client is waiting.
    pub(crate) fn due_for_a_reason(&self, now_ms: u64) -> impl Iterator<Item = &Position> {
        let first_deferred = self.burst_until(now_ms).and_then(|_| self.jobs.iter().nth(FRONT_JOBS));
        self.unexplained
            .iter()
            .take_while(move |position| first_deferred.is_none_or(|first| *position < first))
    }

    /// Notes the cause that a round has found. Returns the time at which it will replace the line's reason, if that is
    /// pending.
    pub(crate) fn note(
        &mut self,
        cause: Cause,
        now_ms: u64,
        reason: impl FnOnce() -> WaitReason,
    ) -> Option<u64> {
        match &self.reason {
            Some((known, _)) if *known == cause => {}
            Some(_) => {
                let delay = SETTLE_MS + SETTLE_MS_PER_JOB * self.jobs.len() as u64;
                let due = *self.differs_since_ms.get_or_insert(now_ms) + delay;
                if now_ms < due {
                    return Some(due);
                }
                self.reason = Some((cause, reason()));
                self.unexplained.clone_from(&self.jobs);
            }
            None => self.reason = Some((cause, reason())),
        }
        self.differs_since_ms = None;
        None
    }
}

/// All lines that have a job.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub lines: HashMap<Arc<LineKey>, Line>,
}

impl Queue {
    /// Adds a job, and returns the shared key of its line.
    pub(crate) fn add(&mut self, key: LineKey, position: Position) -> Arc<LineKey> {
        let key = self.lines.get_key_value(&key).map_or_else(|| Arc::new(key), |(known, _)| known.clone());
        self.lines.entry(key.clone()).or_default().jobs.insert(position);
        key
    }

    /// Removes a job, and returns true if it was unexplained. Its line keeps its reason until [`Self::drop_empty`].
    pub(crate) fn remove(&mut self, key: &LineKey, position: &Position) -> bool {
        self.lines
            .get_mut(key)
            .is_some_and(|line| line.jobs.remove(position) && line.unexplained.remove(position))
    }

    pub(crate) fn note_arrival(&mut self, key: &LineKey, now_ms: u64) {
        let Some(line) = self.lines.get_mut(key) else { return };
        if line.arrivals_ms.len() == BURST_JOBS {
            line.arrivals_ms.pop_front();
        }
        line.arrivals_ms.push_back(now_ms);
    }

    pub(crate) fn mark_unexplained(&mut self, key: &LineKey, position: Position) {
        if let Some(line) = self.lines.get_mut(key) {
            line.unexplained.insert(position);
        }
    }

    pub(crate) fn drop_empty(&mut self) {
        self.lines.retain(|_, line| !line.jobs.is_empty());
    }
}
