//! Decides which state a Flink job would continue from if it were restarted (P9). Every path that restarts a job asks
//! [`continuation`] first, and takes a savepoint, replaces the job or blocks if the result is [`Continuation::Lost`].

use crate::record::{Exit, ExitClass, Job, JobState, SnapshotAction, Snapshots, StateSnapshot, Tracking};

/// In place of a savepoint's path, it makes Flink's plugin take the newest state from its index in the state directory.
pub const NEWEST_STATE: &str = "/metastore/newest-state";

/// A way in which a job is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// A process has died, and Flink recovers the job in place.
    Recovery,
    /// Flink restarts a working job in place, for a rescale or a drain. Progress since the last savepoint counts too.
    Move,
    /// The job is cancelled now, and another one follows.
    Cancellation,
    /// The job has ended, and another one follows.
    Successor,
}

/// The state that a job continues from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Continuation {
    /// The state that it started from, because it has left no newer one.
    Origin,
    /// A checkpoint or savepoint of its own. The path is missing only for a restart in place.
    Snapshot(Option<String>),
    /// The restart would lose state. The text says why, and completes a sentence that starts with "the job".
    Lost(String),
}

impl Continuation {
    /// True for [`Self::Lost`].
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }
}

/// A job's own snapshot with the state that its output corresponds to.
pub(super) enum Newest<'a> {
    Checkpoint(&'a StateSnapshot),
    Savepoint(&'a StateSnapshot),
}

/// Returns the snapshot that matches the output that a job has committed.
///
/// That is the last checkpoint, unless a later savepoint matches. A savepoint matches in three cases:
///
/// - It has stopped the job, which commits the output up to it.
/// - The job takes no checkpoints.
/// - No checkpoint can be restored, and Flink has not restarted the job since the savepoint.
///
/// Otherwise it does not match, because a savepoint that leaves its job running commits no output. If Flink then restarts
/// the job from earlier state, it aborts the savepoint's transactions.
pub(super) fn newest<'a>(snapshots: &'a Snapshots, tracking: &Tracking) -> Option<Newest<'a>> {
    let checkpoint = snapshots.checkpoint.as_ref();
    if let Some(savepoint) = snapshots.savepoints.last()
        && checkpoint.is_none_or(|checkpoint| checkpoint.id < savepoint.id)
    {
        let takes_no_checkpoints = snapshots.interval_ms == Some(0);
        let can_restore_checkpoint = checkpoint.is_some_and(|checkpoint| checkpoint.path.is_some());
        let replaces_checkpoint = !can_restore_checkpoint && tracking.has_no_start_after(savepoint);
        if snapshots.stopped || takes_no_checkpoints || replaces_checkpoint {
            return Some(Newest::Savepoint(savepoint));
        }
    }
    checkpoint.map(Newest::Checkpoint)
}

/// Returns the state that a job continues from after a restart of this kind.
pub fn continuation(job: &Job, restart: Restart) -> Continuation {
    let (snapshots, tracking) = (job.snapshots.clone(), job.tracking.clone());
    let lost = |reason: &str| Continuation::Lost(reason.to_owned());
    let (newest, has_checkpointing) = (newest(&snapshots, &tracking), snapshots.interval_ms != Some(0));
    match (restart, newest) {
        (Restart::Recovery | Restart::Move, _) if tracking.rejection.is_some() => {
            Continuation::Lost(tracking.rejection.unwrap_or_default())
        }
        (Restart::Move, _) if !has_checkpointing => lost("takes no checkpoints"),
        // Flink's recovery knows no savepoint but the one that the job started from.
        (Restart::Recovery | Restart::Move, Some(Newest::Savepoint(_))) => {
            lost("has no checkpoint since its last savepoint, which Flink's recovery would ignore")
        }
        (Restart::Move, Some(Newest::Checkpoint(checkpoint)))
            if job.is_application() && checkpoint.path.is_none() =>
        {
            lost("has no checkpoint that another process could read")
        }
        (Restart::Recovery | Restart::Move, Some(Newest::Checkpoint(checkpoint))) => {
            Continuation::Snapshot(checkpoint.path.clone())
        }
        (Restart::Recovery, None) if !has_checkpointing && job.spec.savepoint_path.is_none() => {
            lost("takes no checkpoints, so Flink's recovery would start it empty")
        }
        (Restart::Cancellation, Some(Newest::Checkpoint(_))) if !snapshots.retained_on_cancellation => {
            lost("does not retain its checkpoint when it is cancelled")
        }
        (Restart::Successor, newest) => match doubt(job, &snapshots, &tracking, newest.as_ref()) {
            Some(reason) => Continuation::Lost(reason),
            None => restorable(newest),
        },
        (_, newest) => restorable(newest),
    }
}

fn restorable(newest: Option<Newest<'_>>) -> Continuation {
    match newest {
        None => Continuation::Origin,
        Some(Newest::Checkpoint(snapshot) | Newest::Savepoint(snapshot)) => match &snapshot.path {
            Some(path) => Continuation::Snapshot(Some(path.clone())),
            None => Continuation::Lost(format!("has not retained checkpoint {}", snapshot.id)),
        },
    }
}

/// Returns why the record of an ended job may lack its newest state, or why that state may be unfit to continue from.
fn doubt(
    job: &Job,
    snapshots: &Snapshots,
    tracking: &Tracking,
    newest: Option<&Newest<'_>>,
) -> Option<String> {
    if tracking.rejection.is_some() {
        return None;
    }
    if tracking.may_be_drained {
        return Some(
            "was stopped on Flink, and if that drained it, all its event-time timers have fired".into(),
        );
    }
    if job.has_unsettled_stop() && (!snapshots.confirmed || job.state == JobState::Finished) {
        return Some("was lost while it was stopping, perhaps with a savepoint".into());
    }
    let is_complete =
        snapshots.confirmed || tracking.is_searched || snapshots.interval_ms == Some(0) || !job.is_created();
    // Flink deletes the only checkpoint when the next completes, so the restore fails unless this one is the newest.
    let keeps_one = tracking.backend.as_ref().is_none_or(|backend| backend.checkpoints_kept <= 1);
    match newest {
        _ if is_complete => None,
        Some(Newest::Checkpoint(_)) if keeps_one => None,
        Some(Newest::Checkpoint(last) | Newest::Savepoint(last)) => Some(format!(
            "was lost by Flink, and may have completed a checkpoint after {}",
            last.path.clone().unwrap_or_else(|| last.id.to_string())
        )),
        None => Some("was lost by Flink, and may have completed a checkpoint".into()),
    }
}

impl Job {
    /// Returns the checkpoint or savepoint that an ended job has left, from which another job can continue.
    pub fn last_state(&self) -> Option<String> {
        if !self.state.is_terminal() || self.spec.engine.is_process() {
            return None;
        }
        match continuation(self, Restart::Successor) {
            Continuation::Snapshot(path) => path,
            Continuation::Origin | Continuation::Lost(_) => None,
        }
    }

    /// True if a stop was sent to Flink, and has no recorded result.
    pub fn has_unsettled_stop(&self) -> bool {
        self.snapshots
            .pending()
            .is_some_and(|request| request.action == SnapshotAction::Stop && request.started)
    }

    /// True for a streaming job of a stateful deployment.
    pub fn keeps_state(&self) -> bool {
        self.state_policy.is_stateful
            && !self.tracking.backend.as_ref().is_some_and(|backend| backend.is_batch)
    }

    /// True if Flink may have restarted the job from older state just before a savepoint, so that the savepoint counts
    /// only after a check with fresh statistics.
    pub fn must_verify_savepoints(&self) -> bool {
        self.keeps_state() && self.snapshots.interval_ms == Some(0)
    }

    /// Returns how an application ends whose next JobManager must not recover it.
    pub fn instead_of_recovery(&self) -> Option<(JobState, Exit)> {
        if self.snapshots.stopped {
            return Some((JobState::Finished, Exit::default()));
        }
        // After an interrupted stop, the next JobManager only looks for the savepoint.
        let reason =
            self.forbids(Restart::Recovery).filter(|_| self.is_created() && !self.has_unsettled_stop())?;
        let text = format!("it has lost its JobManager, and {reason}");
        Some((
            JobState::Failed,
            Exit { class: Some(ExitClass::RecoveryRejected.to_string()), text, ..Exit::default() },
        ))
    }

    /// Returns why Flink must not restart this job in place, if it keeps state.
    pub fn forbids(&self, restart: Restart) -> Option<String> {
        match continuation(self, restart) {
            Continuation::Lost(reason) if self.keeps_state() => Some(reason),
            _ => None,
        }
    }
}
