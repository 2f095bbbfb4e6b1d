//! Defines the conditions of a list, and parses their values.

use std::collections::BTreeSet;

use crate::audience::Audience;
use crate::index::{Facet, facets};
use crate::jobs::JobView;
use crate::record::{Job, JobState, Phase};
use crate::rejection::Rejection;
use crate::time::parse_rfc3339;

const STATES: [JobState; 7] = [
    JobState::Initializing,
    JobState::Running,
    JobState::Restarting,
    JobState::Cancelling,
    JobState::Finished,
    JobState::Failed,
    JobState::Canceled,
];

/// The conditions that a row must all meet. The first four are conditions on the job, also in a list of runs, so a run
/// whose job has expired meets none of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// The job's state, as [`JobView::state`] shows it.
    pub state: Option<JobState>,
    /// Keys and values of labels.
    pub labels: Vec<(String, String)>,
    /// The user who submitted the job, or who triggered or backfilled a schedule's run.
    pub submitter: Option<String>,
    /// A node on which an attempt ran, or on which an active job is placed.
    pub node: Option<String>,
    /// The earliest admission time, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// The admission time before which the list ends, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Whether the run has completed. A list of jobs ignores it.
    pub is_completed: Option<bool>,
    /// The team that owns the run or the job.
    pub team: Option<String>,
    /// What the caller may read. It is no parameter: a dispatcher sets it.
    pub audience: Audience,
    /// Whether to leave out the TaskManagers and the standby JobManagers of applications. It is no parameter either.
    pub omits_processes: bool,
}

impl Filter {
    /// True if there is any condition on the job.
    pub(super) fn concerns_job(&self) -> bool {
        !self.facets().is_empty()
    }

    /// Returns the facets that an ended job must have.
    pub(super) fn facets(&self) -> Vec<Facet> {
        let labels = self.labels.iter().map(|(name, value)| Facet::Label(name.clone(), value.clone()));
        let others = [
            self.state.map(Facet::state),
            self.submitter.clone().map(Facet::Submitter),
            self.node.clone().map(Facet::Node),
        ];
        labels.chain(others.into_iter().flatten()).collect()
    }

    pub(super) fn allows_time(&self, at_ms: u64) -> bool {
        self.since_ms.is_none_or(|since| at_ms >= since) && self.until_ms.is_none_or(|until| at_ms < until)
    }

    pub(super) fn allows_phase(&self, phase: Phase) -> bool {
        self.is_completed.is_none_or(|wanted| wanted == (phase == Phase::Completed))
    }

    pub(super) fn allows_job(&self, job: Option<&JobView>) -> bool {
        match job {
            Some(job) => self.state.is_none_or(|state| state == job.state()) && self.may_allow(&job.job),
            None => !self.concerns_job(),
        }
    }

    /// Like [`Self::allows_job`], from the record alone. Any active job may have a cancel request.
    pub(super) fn may_allow(&self, job: &Job) -> bool {
        if !self.concerns_job() {
            return true;
        }
        let found = possible_facets(job, true);
        self.facets().iter().all(|facet| found.contains(facet))
    }
}

/// Returns the facets under which a job may be listed. For an active job, some depend on other records than its own.
pub(super) fn possible_facets(job: &Job, is_cancelling: bool) -> BTreeSet<Facet> {
    let mut found = facets(job);
    if !job.state.is_terminal() {
        found.extend(is_cancelling.then(|| Facet::state(JobState::Cancelling)));
        // Its node may be lost.
        found.extend((job.state == JobState::Running).then(|| Facet::state(JobState::Restarting)));
        found.extend(job.placed.iter().map(|placed| Facet::Node(placed.node.clone())));
    }
    found
}

/// Parses the name of a job's state, in any letter case.
pub fn parse_state(text: &str) -> Result<JobState, Rejection> {
    let found = STATES.into_iter().find(|state| state.as_str().eq_ignore_ascii_case(text));
    found.ok_or_else(|| expected(&format!("one of {}", STATES.map(JobState::as_str).join(", ")), text))
}

/// Parses `KEY=VALUE`. The value may contain further equals signs.
pub fn parse_label(text: &str) -> Result<(String, String), Rejection> {
    let found = text.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    let found = found.filter(|(name, value)| !name.is_empty() && !value.is_empty());
    found.map(|(name, value)| (name.into(), value.into())).ok_or_else(|| expected("KEY=VALUE", text))
}

/// Parses an RFC 3339 timestamp or a number of Unix milliseconds.
pub fn parse_time(text: &str) -> Result<u64, Rejection> {
    let found = text.parse().ok().or_else(|| parse_rfc3339(text));
    found.ok_or_else(|| expected("a time such as 2026-01-31T12:00:00Z, or milliseconds since 1970", text))
}

pub(super) fn expected(what: &str, found: &str) -> Rejection {
    Rejection::bad_request(format!("expected {what}, found \"{}\"", found.escape_debug()))
}
