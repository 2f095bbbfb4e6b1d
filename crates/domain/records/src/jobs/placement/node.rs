//! Describes a node with its load, and what a job needs of one.

use std::collections::BTreeMap;

use crate::names::JobId;
use crate::rank::rank;
use crate::record::{Capabilities, Fault, Job, JobKind, Node, NodeRef, Resources, Runtime};

/// Everything that decides on which nodes a job can run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shape {
    pub demand: Resources,
    pub labels: BTreeMap<String, String>,
    pub capabilities: Capabilities,
    pub needs_flink: bool,
    pub runtime: Option<Runtime>,
    /// True if a node whose test of that runtime has failed is a last resort, instead of unsuitable.
    pub has_own_java: bool,
}

impl Shape {
    pub(crate) fn of(job: &Job) -> Self {
        let needs_flink = job.kind == JobKind::SessionJob;
        Self {
            demand: job.demand(),
            labels: job.options.require.clone(),
            capabilities: job.requirements(),
            needs_flink,
            runtime: job.runtime(),
            has_own_java: job.has_own_java(),
        }
    }

    /// Fixes the line of Flink of an application that states none.
    pub(crate) fn set_flink_line(&mut self, line: &str) {
        self.capabilities.insert_flink(line);
        if self.runtime == Some(Runtime::DefaultFlink) {
            self.runtime = Some(Runtime::Flink(line.to_owned()));
        }
    }
}

/// A job's share of the node that owns it or that it is placed on. Times are in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Holding {
    pub demand: Resources,
    pub since_ms: u64,
    /// When its time limit ends, if it has one.
    pub until_ms: Option<u64>,
    /// Of a TaskManager: a hash of its application's id.
    pub application: Option<u64>,
    /// True for a standby JobManager, whose share every other job counts as free.
    pub is_standby: bool,
}

impl Holding {
    pub(crate) fn of(job: &Job, since_ms: u64) -> Self {
        let planned = || job.options.time_limit.map(|limit| since_ms.saturating_add(limit.millis()));
        let (until_ms, application) = (job.deadline_ms.or_else(planned), Self::application_of(job));
        let is_standby = job.kind.is_standby();
        Self { demand: job.demand(), since_ms, until_ms, application, is_standby }
    }

    pub(crate) fn application_of(job: &Job) -> Option<u64> {
        if !job.kind.is_task_manager() {
            return None;
        }
        job.task_manager().map(|own| rank(own.application.as_str(), ""))
    }
}

/// A live node.
#[derive(Debug, Default)]
pub(crate) struct LiveNode {
    pub id: NodeRef,
    pub capacity: Resources,
    pub job_memory_bytes: Option<u64>,
    pub labels: BTreeMap<String, String>,
    pub capabilities: Capabilities,
    pub has_flink: bool,
    /// The line of Flink for applications that state none.
    pub flink_line: Option<String>,
    /// True if it takes no new jobs.
    pub is_closed: bool,
    /// [`Node::disk_problem`]. The node then takes no job, not even as a last resort: a replica may need its last space.
    pub disk_problem: Option<String>,
    /// [`Node::failed_tests`].
    pub failed_tests: BTreeMap<String, String>,
    pub started_at_ms: u64,
    pub jobs: BTreeMap<JobId, Holding>,
    /// The sum of the demands of `jobs`.
    pub used: Resources,
    /// The standby JobManagers, which are in neither `jobs` nor `used`.
    pub standbys: BTreeMap<JobId, Holding>,
}

impl LiveNode {
    pub(crate) fn new(id: NodeRef, node: &Node, is_closed: bool) -> Self {
        Self {
            id,
            capacity: node.capacity(),
            job_memory_bytes: node.offer.job_memory_bytes,
            labels: node.labels.clone(),
            capabilities: node.capabilities.clone(),
            has_flink: node.flink.is_some(),
            flink_line: node.flink_line.clone(),
            is_closed,
            disk_problem: node.disk_problem.clone(),
            failed_tests: node.failed_tests(false),
            started_at_ms: node.started_at_ms,
            ..Self::default()
        }
    }

    pub(crate) fn zone(&self) -> Option<&String> {
        self.labels.get(Node::ZONE_LABEL)
    }

    pub(crate) fn free(&self) -> Resources {
        self.capacity.minus(self.used)
    }

    pub(crate) fn used_with_standbys(&self) -> Resources {
        self.standbys.values().fold(self.used, |used, standby| used.plus(standby.demand))
    }

    /// True if no standby JobManager would have to end for a job of this shape.
    pub(crate) fn fits_beside_standbys(&self, shape: &Shape) -> bool {
        shape.demand.fits_in(self.capacity.minus(self.used_with_standbys()))
    }

    pub(crate) fn has_labels(&self, shape: &Shape) -> bool {
        shape.labels.iter().all(|(key, value)| self.labels.get(key) == Some(value))
    }

    pub(crate) fn allows_memory(&self, shape: &Shape) -> bool {
        self.job_memory_bytes.is_none_or(|limit| shape.demand.memory_bytes <= limit)
    }

    /// Returns the fault for which the node cannot start a job of this shape, as a sentence.
    pub(crate) fn fault_for(&self, shape: &Shape) -> Option<String> {
        if let Some(text) = self.failed_tests.get(Fault::SANDBOX.as_str()) {
            return Some(format!("node {} {text}", self.id.node));
        }
        match &self.disk_problem {
            Some(problem) => Some(format!("node {} cannot store the job's files: {problem}", self.id.node)),
            None => self.failed_test_of(shape).filter(|_| !shape.has_own_java),
        }
    }

    /// Returns the failed test of the shape's runtime, as a sentence, also for a job with its own Java.
    pub(crate) fn failed_test_of(&self, shape: &Shape) -> Option<String> {
        if self.failed_tests.is_empty() {
            return None;
        }
        let fault = shape.runtime.as_ref()?.fault(self.flink_line.as_deref())?;
        Some(format!("node {} {}", self.id.node, self.failed_tests.get(fault.as_str())?))
    }

    /// True if its free slots are of no use to jobs of engine `process`.
    pub(crate) fn offers_no_slots(&self) -> bool {
        let has_failed = |fault: Fault| self.failed_tests.contains_key(fault.as_str());
        self.is_closed || self.disk_problem.is_some() || has_failed(Fault::JAVA) || has_failed(Fault::SANDBOX)
    }

    /// True if the node would take the job once it is idle.
    pub(crate) fn suits(&self, shape: &Shape) -> bool {
        !self.is_closed
            && (self.has_flink || !shape.needs_flink)
            && shape.demand.fits_in(self.capacity)
            && self.allows_memory(shape)
            && self.has_labels(shape)
            && self.fault_for(shape).is_none()
            && self.capabilities.covers(&shape.capabilities)
    }
}
