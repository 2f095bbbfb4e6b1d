//! Measures a deployment's delays and timeouts in steady time, so that no wall clock ends a job or passes a verdict (P12a).
//!
//! The records say by dates when something began. The step that first sees such a date stores the steady time beside it,
//! in the deployment's record, and the timeout counts from that. From then on the date is only a name, so it may be from
//! any clock. Every dispatcher measures the same duration, also after a restart. `cluster_clock` defines steady time.

use std::collections::BTreeMap;
use std::ops::Add;

use super::Tick;
use crate::record::{Deployment, Job, ProblemKind, SnapshotAction};

/// Is added to steady time, so that a timer can start before the store's first second.
const ORIGIN_MS: u64 = 1_000_000_000_000;
/// Two dispatchers' readings of steady time differ by less. A start that is further ahead is from before a restore.
const SLACK_MS: u64 = 5_000;
/// A job's owner reports no stall that is shorter than this, unless `stall-timeout` says so.
const MIN_STALL_MS: u64 = 30_000;
/// The longest delay after a failed stop. The owner's next sample then shows whether the job is stalled.
pub(super) const MAX_STOP_RETRY_MS: u64 = 45_000;
pub(super) const FIRST_BACKOFF_MS: u64 = 1_000;
pub(super) const MAX_BACKOFF_MS: u64 = 300_000;

/// Returns the delay before the next job, after this many failures in a row.
pub(super) fn backoff_ms(failures: u32) -> u64 {
    MAX_BACKOFF_MS.min(FIRST_BACKOFF_MS << failures.saturating_sub(1).min(16))
}

/// A point in steady time. It has a type of its own, so that no date can be taken for one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment(pub u64);

impl Moment {
    pub(crate) const PAST: Self = Self(0);
    pub(crate) const NEVER: Self = Self(u64::MAX);

    pub(crate) fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<u64> for Moment {
    type Output = Self;

    fn add(self, duration_ms: u64) -> Self {
        Self(self.0.saturating_add(duration_ms))
    }
}

/// The timers of one deployment during a step.
pub(super) struct Timers {
    pub now: Moment,
    date_ms: u64,
    /// The start of each date's timer. `None` without steady time, when every date counts as it is.
    starts: Option<BTreeMap<u64, u64>>,
}

impl Timers {
    /// Reads the timers of a deployment, whose current job is `job`.
    pub(crate) fn of(record: &Deployment, job: Option<&Job>, tick: &Tick) -> Self {
        let now = Moment(tick.steady_ms.map_or(tick.now_ms, |steady_ms| steady_ms + ORIGIN_MS));
        let mut timers =
            Self { now, date_ms: tick.now_ms, starts: tick.steady_ms.map(|_| record.timers.clone()) };
        for (date_ms, credit_ms) in timers.dates(record, job) {
            timers.start(date_ms, credit_ms);
        }
        timers
    }

    /// Returns when the event with this date was first seen. [`Self::dates`] must list it, unless it is of this step.
    pub(crate) fn since(&self, date_ms: u64) -> Moment {
        match &self.starts {
            Some(starts) => starts.get(&date_ms).map_or(self.now, |start| Moment(*start)),
            None => Moment(date_ms),
        }
    }

    /// Returns the end of the delay before the next start or stop. Whatever its date, it has at most its longest length.
    pub(crate) fn retry_at(&self, record: &Deployment, has_job: bool) -> Moment {
        let latest = self.now + if has_job { MAX_STOP_RETRY_MS } else { backoff_ms(record.failures) };
        let stored = self.starts.as_ref().and_then(|starts| starts.get(&record.retry_at_ms));
        match stored.map(|end| Moment(*end)) {
            _ if record.retry_at_ms == 0 => Moment::PAST,
            Some(end) if end <= latest + SLACK_MS => end,
            _ => latest.min(self.now + record.retry_at_ms.saturating_sub(self.date_ms)),
        }
    }

    /// Starts the timer of a date, unless it runs. Of the time that has passed since by the calendar, up to `credit_ms` count.
    pub(crate) fn start(&mut self, date_ms: u64, credit_ms: u64) {
        let Some(starts) = &mut self.starts else { return };
        let new = self.now.0.saturating_sub(credit_ms.min(self.date_ms.saturating_sub(date_ms)));
        let start = starts.entry(date_ms).or_insert(new);
        if *start > self.now.0 + SLACK_MS {
            *start = new;
        }
    }

    /// Stores the timers that the record still needs after the step.
    pub(crate) fn store(&mut self, record: &mut Deployment, job: Option<&Job>) {
        if self.starts.is_none() {
            return;
        }
        let mut kept = BTreeMap::new();
        if record.retry_at_ms != 0 {
            kept.insert(record.retry_at_ms, self.retry_at(record, record.current.is_some()).0);
        }
        for (date_ms, credit_ms) in self.dates(record, job) {
            self.start(date_ms, credit_ms);
            kept.insert(date_ms, self.since(date_ms).0);
        }
        record.timers = kept;
    }

    /// Lists the dates from which something is timed, each with its credit for [`Self::start`].
    fn dates(&self, record: &Deployment, job: Option<&Job>) -> Vec<(u64, u64)> {
        let (snapshots, policy) = (job.map(|job| job.snapshots.clone()).unwrap_or_default(), &record.policy);
        let mut observed = Vec::from_iter(record.health.down_since_ms);
        if let Some(current) = &record.current {
            observed.extend([current.admitted_at_ms, current.activity_since_ms]);
            let attempt = job.and_then(|job| job.attempts.last()).filter(|_| current.phase.is_confirming());
            observed.extend(attempt.map(|attempt| attempt.started_at_ms));
        }
        observed.extend(record.next.as_ref().map(|next| next.admitted_at_ms));
        observed.extend(record.generation(record.desired).map(|desired| desired.created_at_ms));
        observed.extend(Some(record.obstacle_since_ms).filter(|since_ms| *since_ms != 0));
        observed.extend(record.savepoints.iter().filter_map(|savepoint| savepoint.disposal_failed_at));
        observed.extend(snapshots.pending().map(|request| request.requested_at));
        let mut dates: Vec<_> = observed.into_iter().map(|date_ms| (date_ms, 0)).collect();

        // These end no job, and would all look recent at an upgrade from a release without timers.
        let last_savepoints = policy.savepoint_interval.iter().flat_map(|_| last_savepoints(record, job));
        let restarts = record.health.recent.times_ms().iter().copied();
        dates.extend(restarts.chain(last_savepoints).map(|date_ms| (date_ms, u64::MAX)));

        let problems = job
            .filter(|_| policy.restart_after_stall.is_some())
            .map(|job| job.problems.clone())
            .unwrap_or_default();
        if let Some(stall) = problems.iter().find(|problem| problem.kind == ProblemKind::StalledCheckpoints) {
            // The job's owner has itself observed that much before it has reported the stall.
            let default_ms = snapshots.interval_ms.unwrap_or(0).saturating_mul(3).max(MIN_STALL_MS);
            let proven_ms = policy.stall_timeout.map_or(default_ms, |timeout| timeout.millis());
            let is_known = self.starts.as_ref().is_some_and(|starts| starts.contains_key(&stall.since));
            dates.push((stall.since, proven_ms));
            let checkpoint_ms = snapshots.checkpoint.map(|checkpoint| checkpoint.completed_at);
            dates.extend(checkpoint_ms.map(|date_ms| (date_ms, if is_known { 0 } else { proven_ms })));
        }
        dates
    }
}

/// Returns the dates of the last savepoint that was requested, and of the last one that was taken.
pub(super) fn last_savepoints(record: &Deployment, job: Option<&Job>) -> impl Iterator<Item = u64> + use<> {
    let requests = job.map(|job| &job.snapshots.requests[..]).unwrap_or_default();
    let tried = requests.iter().rfind(|request| request.action == SnapshotAction::Savepoint);
    let taken = record.savepoints.last();
    tried.map(|request| request.requested_at).into_iter().chain(taken.map(|savepoint| savepoint.taken_at))
}
