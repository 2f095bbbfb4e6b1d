//! Records what the owner of a Flink job observes of its checkpoints and savepoints. The owner only reads Flink and
//! passes on what it saw, so the model test of deployments runs all of these decisions.

use kv_types::Revision;

use super::continuity::Restart;
use super::owner::update;
use super::verify::{mismatch, task_start};
use crate::names::JobId;
use crate::plan::Plan;
use crate::record::{
    Backend, Job, JobState, NewestState, SavepointFormat, SnapshotAction, Snapshots, StateSnapshot, Tracking,
};
use crate::rejection::Rejection;
use crate::view::View;

/// Why a stateful deployment does not accept Flink's state changelog.
pub(crate) const NO_CHANGELOG: &str = "a job with the state changelog cannot checkpoint after a restore with NO_CLAIM, \
     which a deployment needs for a rollback: set state.changelog.enabled to false, or upgrade-mode to stateless";

/// The delay before a stop for a drain is tried again.
const DRAIN_RETRY_MS: u64 = 30_000;

/// How a job takes checkpoints.
#[derive(Debug, Clone, Default)]
pub struct Checkpointing {
    /// The interval, or 0 without checkpointing.
    pub interval_ms: u64,
    /// True if the last checkpoint outlives a failure.
    pub retained_on_failure: bool,
    /// True if it outlives a cancellation.
    pub retained_on_cancellation: bool,
    /// True if the job uses the state changelog.
    pub has_changelog: bool,
    /// The rest.
    pub backend: Backend,
}

/// The checkpoint or savepoint that Flink last started a job's tasks from.
#[derive(Debug, Clone)]
pub struct Restored {
    /// Flink's checkpoint id.
    pub id: u64,
    /// Its path.
    pub path: String,
    /// When it was restored, by the JobManager's clock.
    pub at_ms: u64,
}

/// What a JobManager reports of a job's snapshots.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The latest checkpoint that this JobManager has completed.
    pub checkpoint: Option<StateSnapshot>,
    /// The savepoints, oldest first.
    pub savepoints: Vec<StateSnapshot>,
    /// True if the last of them is that of a stop.
    pub ends_with_stop: bool,
    /// `None` if the tasks started empty, or have not started.
    pub restored: Option<Restored>,
    /// True if this JobManager has triggered a checkpoint or savepoint.
    pub has_triggered: bool,
    /// Since when the job has been RUNNING, if that is so long that the rest of the report is from that time.
    pub running_since_ms: Option<u64>,
}

impl Report {
    pub(super) fn started_at_ms(&self) -> Option<u64> {
        self.restored.as_ref().map(|restored| restored.at_ms).or(self.running_since_ms)
    }
}

/// What the owner of a job has seen or done.
#[derive(Debug, Clone)]
pub enum Observed {
    /// The job's settings.
    Settings(Checkpointing),
    /// Its snapshots while it runs.
    Running(Report),
    /// The request with this number is about to be sent to Flink.
    Sending(u32),
    /// A request has ended with a path or an error. The report is from after that.
    Completed(u32, Result<String, String>, Report),
    /// The job has stopped with this savepoint, at this time.
    Stopped(String, u64),
    /// The job has ended in this state. The report is from after that.
    Ended {
        /// The terminal state.
        state: JobState,
        /// The last report.
        report: Report,
        /// True if the savepoint of a stop shows that the job was not drained.
        is_undrained: bool,
    },
    /// Flink no longer has the job's snapshots.
    Forgotten {
        /// True if Flink never had the job.
        never_ran: bool,
        /// The result of a search of the job's checkpoint directory, if this node can read it.
        on_disk: Option<Option<StateSnapshot>>,
    },
    /// At this time, a node with one of the job's processes is being drained.
    Draining(u64),
}

/// Records an observation, and returns the job's new record. Scope: the job ([`crate::Scope::and_job`]).
pub fn observe(
    view: &View,
    id: &JobId,
    epoch: Revision,
    seen: &Observed,
) -> Result<Plan<Option<Job>>, Rejection> {
    let mut changed = None;
    let plan = update(view, id, epoch, 0, |job| {
        job.observe(id, seen);
        changed = Some(job.clone());
    })?;
    Ok(plan.map(|()| changed))
}

impl Job {
    /// Applies an observation to the record of the job with this id.
    pub fn observe(&mut self, id: &JobId, seen: &Observed) {
        let mut tracked = Tracked {
            id,
            job: self,
            snapshots: (*self.snapshots).clone(),
            tracking: (*self.tracking).clone(),
        };
        tracked.apply(seen);
        let Tracked { snapshots, tracking, .. } = tracked;
        *self.snapshots = snapshots;
        *self.tracking = tracking;
    }

    /// True if the job's savepoints are written in the native format.
    pub fn has_native_savepoints(&self) -> bool {
        self.state_policy.savepoint_format == Some(SavepointFormat::Native)
            || self.tracking.backend.as_ref().is_some_and(|backend| backend.is_native_only)
    }

    /// False until the owner has seen which state Flink started a stateful deployment's job from.
    pub(crate) fn is_verified(&self) -> bool {
        let tracking = self.tracking.clone();
        !self.keeps_state() || tracking.backend.is_none() || tracking.started_at_ms.is_some()
    }

    /// Completes the record of an ended application with what its JobManagers have written to the store.
    pub(crate) fn note_newest_state(&mut self, state: &NewestState) {
        let (mut snapshots, mut tracking) = (self.snapshots.clone(), self.tracking.clone());
        let known = snapshots.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.id);
        if tracking.rejection.is_some() || snapshots.stopped {
            return;
        }
        let now_ms = self.ended_at_ms.unwrap_or_default();
        match &state.path {
            Some(path) if state.is_savepoint => snapshots.note_stop(path, now_ms),
            Some(path) if state.id > known => {
                snapshots.note_checkpoint(StateSnapshot::new(state.id, Some(path.clone()), now_ms));
            }
            _ => {}
        }
        if let Some(stop) = snapshots.pending().filter(|_| state.is_stop_settled) {
            snapshots.complete(stop.number, Err("the JobManager died before the savepoint completed".into()));
        }
        tracking.is_searched = true;
        self.snapshots = snapshots;
        self.tracking = tracking;
    }
}

/// The parts of a job's record that an observation changes.
struct Tracked<'a> {
    id: &'a JobId,
    job: &'a Job,
    snapshots: Snapshots,
    tracking: Tracking,
}

impl Tracked<'_> {
    fn apply(&mut self, seen: &Observed) {
        match seen {
            Observed::Settings(settings) => self.note_settings(settings),
            Observed::Running(report) => {
                // The job has outlived the JobManager after whose death its checkpoints were searched.
                (self.snapshots.confirmed, self.tracking.is_searched) = (self.snapshots.stopped, false);
                self.merge(report);
            }
            Observed::Sending(number) => self.snapshots.start(*number),
            Observed::Completed(number, result, report) => {
                self.merge(report);
                let rejection = self.tracking.rejection.as_ref().map(|reason| format!("the job {reason}"));
                self.snapshots.complete(*number, rejection.map_or_else(|| result.clone(), Err));
            }
            Observed::Stopped(..) | Observed::Forgotten { .. } if self.tracking.rejection.is_some() => {}
            Observed::Stopped(path, now_ms) => self.snapshots.note_stop(path, *now_ms),
            Observed::Ended { state, report, is_undrained } => self.note_end(*state, report, *is_undrained),
            Observed::Forgotten { never_ran, on_disk } => {
                on_disk.iter().flatten().for_each(|checkpoint| self.note_checkpoint(checkpoint));
                let has_found_any = on_disk.as_ref().is_some_and(Option::is_some);
                self.tracking.is_searched = on_disk.is_some();
                self.snapshots.confirmed = self.snapshots.stopped || (*never_ran && !has_found_any);
            }
            Observed::Draining(now_ms) => self.stop_for_drain(*now_ms),
        }
    }

    fn note_settings(&mut self, settings: &Checkpointing) {
        // A job's settings never change, so they are checked once.
        let is_first_report = self.snapshots.interval_ms.is_none();
        if is_first_report && settings.has_changelog && self.job.state_policy.is_stateful {
            self.tracking.rejection = Some(format!("is rejected: {NO_CHANGELOG}"));
        }
        self.snapshots.interval_ms = Some(settings.interval_ms);
        self.snapshots.retained_on_failure = settings.retained_on_failure;
        self.snapshots.retained_on_cancellation = settings.retained_on_cancellation;
        self.tracking.backend = Some(settings.backend.clone());
    }

    /// Records the snapshots of a report, unless they descend from the wrong state.
    fn merge(&mut self, report: &Report) {
        // Each REST server of a cluster has its own cache, so a report can be older than the one before.
        let previous_ms = self.tracking.start.as_ref().and_then(|start| start.previous_ms);
        if previous_ms.is_some() && previous_ms == report.started_at_ms() {
            return;
        }
        if self.tracking.rejection.is_none() && self.job.keeps_state() {
            self.tracking.rejection =
                mismatch((self.id, self.job), (&self.snapshots, &self.tracking), report);
        }
        if self.tracking.rejection.is_some() {
            return;
        }
        let origin = self.job.spec.savepoint_path.as_deref();
        let (own, foreign): (Vec<_>, Vec<_>) =
            report.restored.iter().partition(|restored| restored.is_of(self.id, origin));
        // A new JobManager lists the checkpoints of its predecessor only as what it has restored.
        for restored in own {
            self.note_checkpoint(&StateSnapshot::new(
                restored.id,
                Some(restored.path.clone()),
                restored.at_ms,
            ));
        }
        // Some versions of Flink list the savepoint that a job started from as one of its own.
        let is_own = |snapshot: &&StateSnapshot| {
            let path = snapshot.path.as_deref();
            path.is_none() || (path != origin && foreign.iter().all(|restored| path != Some(&restored.path)))
        };
        report.checkpoint.iter().filter(is_own).for_each(|checkpoint| self.note_checkpoint(checkpoint));
        for savepoint in report.savepoints.iter().filter(is_own) {
            self.snapshots.note_savepoint(savepoint.clone());
        }
        let stop = report.savepoints.last().filter(|last| report.ends_with_stop && is_own(last));
        // The savepoint of a stop has committed output, even if the stop then failed.
        if let Some((stop, checkpoint)) = stop.zip(self.snapshots.checkpoint.as_mut()) {
            checkpoint.path.take_if(|_| checkpoint.id < stop.id);
        }
        self.note_start(report);
    }

    /// A restart from a retained checkpoint is recorded only with the next snapshot, so a restart loop costs no writes.
    fn note_start(&mut self, report: &Report) {
        let Some(start) = task_start(&self.snapshots, &self.tracking, report) else { return };
        let has_new_snapshot =
            self.tracking.start.as_ref().is_none_or(|known| known.seen_id != start.seen_id);
        if has_new_snapshot
            || self.snapshots.checkpoint.as_ref().is_none_or(|checkpoint| checkpoint.path.is_none())
        {
            self.tracking.started_at_ms = Some(start.at_ms);
            self.tracking.start = Some(start);
        }
    }

    /// Ignores a checkpoint that is known, because the record may have learned since that its files are gone.
    fn note_checkpoint(&mut self, checkpoint: &StateSnapshot) {
        if self.snapshots.checkpoint.as_ref().is_none_or(|known| known.id < checkpoint.id) {
            self.snapshots.note_checkpoint(checkpoint.clone());
        }
    }

    /// Records what Flink does with the snapshots of a job that ends in `state`.
    fn note_end(&mut self, state: JobState, report: &Report, is_undrained: bool) {
        self.merge(report);
        let snapshots = &mut self.snapshots;
        snapshots.confirmed = true;
        if self.tracking.rejection.is_some() {
            return;
        }
        let is_retained = match state {
            JobState::Finished => false,
            JobState::Canceled => snapshots.retained_on_cancellation,
            _ => snapshots.retained_on_failure,
        };
        if let Some(checkpoint) = snapshots.checkpoint.as_mut().filter(|_| !is_retained) {
            checkpoint.path = None;
        }
        let is_latest = |stop: &&StateSnapshot| {
            report.ends_with_stop && snapshots.latest().is_some_and(|latest| latest.id == stop.id)
        };
        if let Some(StateSnapshot { path: Some(path), completed_at, .. }) =
            report.savepoints.last().filter(is_latest)
        {
            // A stop that fails after its savepoint fails the job too.
            let is_requested = snapshots.requests.last().is_some_and(|last| {
                last.action == SnapshotAction::Stop
                    && last.started
                    && (last.error.is_none() || state == JobState::Failed)
            });
            self.tracking.may_be_drained = !is_requested && !is_undrained;
            snapshots.note_stop(path, *completed_at);
        }
    }

    /// Requests a stop with a savepoint, if the job cannot move without one. Its deployment then starts the next job.
    fn stop_for_drain(&mut self, now_ms: u64) {
        let is_too_soon = self.snapshots.requests.last().is_some_and(|last| {
            // A request that is dated in the future delays nothing.
            let is_recent =
                now_ms.checked_sub(last.requested_at).is_some_and(|age_ms| age_ms < DRAIN_RETRY_MS);
            last.is_pending() || (last.action == SnapshotAction::Stop && is_recent)
        });
        if !is_too_soon && !self.snapshots.stopped && self.job.forbids(Restart::Move).is_some() {
            let dir = self.job.state_policy.savepoint_dir.clone();
            self.snapshots.request(SnapshotAction::Stop, None, dir.as_deref(), now_ms);
        }
    }
}
