//! Finds out when a busy node will have capacity for a job, and which later jobs would not delay that.

use super::node::{Holding, LiveNode};
use crate::record::Resources;

/// A job without a time limit is not expected to keep running before it has run for this long.
const LONG_RUNNING_MS: u64 = 600_000;
/// The precision of [`long_running_before`]. Each new value sorts the nodes again.
const CUTOFF_STEP_MS: u64 = 60_000;

/// Returns the start time before which a job without a time limit is expected to keep running, like a service.
///
/// The age grows with the wait of the blocked job. So it leaves a node that a service occupies, and eventually stays on
/// one whose jobs all end, however long they take.
pub(super) fn long_running_before(waiting_since_ms: u64, now_ms: u64) -> u64 {
    let age = (now_ms.saturating_sub(waiting_since_ms) / 2).max(LONG_RUNNING_MS);
    now_ms.saturating_sub(age) / CUTOFF_STEP_MS * CUTOFF_STEP_MS
}

/// How promising a node is for a blocked job. The least is the best, and jobs that end only lower it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outlook {
    /// When time limits guarantee the capacity, or `u64::MAX`.
    start_ms: u64,
    is_blocked_by_services: bool,
    /// The largest missing share of one resource, in thousandths.
    shortfall: u64,
}

impl Outlook {
    pub(crate) fn of(node: &LiveNode, demand: Resources, long_running_before_ms: u64) -> Self {
        let services =
            node.jobs.values().filter(|job| job.until_ms.is_none() && job.since_ms < long_running_before_ms);
        let left = services.fold(node.capacity, |left, job| left.minus(job.demand));
        let missing = demand.minus(node.free()).amounts().into_iter().zip(demand.amounts());
        Self {
            start_ms: guaranteed_start(node, demand).map_or(u64::MAX, |(at, _)| at),
            is_blocked_by_services: !demand.fits_in(left),
            shortfall: missing
                .map(|(missing, needed)| missing.saturating_mul(1000) / needed.max(1))
                .max()
                .unwrap_or(0),
        }
    }
}

/// Returns the time by which enough of the node's jobs have reached their time limits, and what is free then.
fn guaranteed_start(node: &LiveNode, demand: Resources) -> Option<(u64, Resources)> {
    let mut ends: Vec<_> = node.jobs.values().filter_map(|job| Some((job.until_ms?, job.demand))).collect();
    ends.sort_by_key(|(at, _)| *at);
    let mut used = node.used;
    ends.into_iter().find_map(|(at, released)| {
        used = used.minus(released);
        Some((at, node.capacity.minus(used))).filter(|(_, free)| demand.fits_in(*free))
    })
}

/// A blocked job's claim on the capacity that one node frees.
#[derive(Debug, Clone)]
pub(super) struct Reservation {
    /// When the job starts at the latest, if time limits guarantee that.
    start_ms: Option<u64>,
    /// What the job leaves over at that time, or else now.
    spare: Resources,
}

impl Reservation {
    pub(crate) fn new(node: &LiveNode, demand: Resources) -> Self {
        let start = guaranteed_start(node, demand);
        let free = start.map_or_else(|| node.free(), |(_, free)| free);
        Self { start_ms: start.map(|(at, _)| at), spare: free.minus(demand) }
    }

    fn ends_in_time(&self, job: Holding) -> bool {
        job.until_ms.zip(self.start_ms).is_some_and(|(end, start)| end <= start)
    }

    /// True if a later job would not delay the blocked one.
    pub(crate) fn admits(&self, job: Holding) -> bool {
        self.ends_in_time(job) || job.demand.fits_in(self.spare)
    }

    /// Counts a job that was admitted.
    pub(crate) fn add(&mut self, job: Holding) {
        if !self.ends_in_time(job) {
            self.spare = self.spare.minus(job.demand);
        }
    }
}
