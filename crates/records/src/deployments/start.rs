//! Admits the next run of a deployment that has no job, or adopts a job.

use super::ids;
use super::reconcile::Step;
use super::validate::labelled;
use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::ownership::{Actor, Owned as _, Transferable as _, team_owner};
use crate::plan::Steps;
use crate::record::{
    Activity, CurrentJob, Deployment, Goal, Job, JobPhase, Membership, RestoreMode, SavedState, StartFrom,
    StatePolicy, Tracking,
};
use crate::refusal::Rejection;
use crate::runs::{Admission, admit_run};
use crate::view::View;

/// Flink's key that makes the last checkpoint outlive a job that fails or is cancelled.
const RETENTION: (&str, &str) =
    ("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");

/// Returns why a deployment cannot take over the job of a run.
pub(super) fn not_adoptable(job: &Job) -> Option<String> {
    if let Some(member) = job.membership() {
        return Some(format!("it belongs to deployment {}", member.deployment));
    }
    let is_tracked = job.snapshots().interval_ms.is_some() && !job.state.is_terminal();
    (!is_tracked).then(|| "it is not running on Flink, or its node is of an earlier release".to_owned())
}

/// True if a run has this trigger id, or has had it.
pub(super) fn is_taken(view: &View, trigger: &TriggerId) -> Result<bool, Rejection> {
    Ok(view.created_at(&RunKey::new(trigger))?.or(view.created_at(&RunTokenKey::new(trigger))?).is_some())
}

impl Deployment {
    /// Returns the state that the next job starts from, unless the current one leaves another.
    pub(super) fn next_state(&self) -> SavedState {
        match &self.start {
            Some((_, StartFrom::Savepoint(path))) => SavedState::At(path.clone()),
            Some((_, StartFrom::Adopt(job))) => {
                SavedState::Missing(format!("the adopted job {job} has left no checkpoint or savepoint"))
            }
            None if self.is_stateful() => self.state.clone(),
            None | Some((_, StartFrom::Empty)) => SavedState::Empty,
        }
    }
}

impl Step<'_> {
    /// Returns the writes that give the deployment a job, if it is to have one now.
    pub(super) fn start(&mut self) -> Result<Steps, Rejection> {
        let record = &self.record;
        let (from, retry_at_ms, stable) = (record.next_state(), record.retry_at_ms, record.stable);
        let adopted = matches!(record.start, Some((_, StartFrom::Adopt(_))));
        let is_idle = record.goal != Goal::Run
            || record.finished == Some(record.desired)
            || record.missing_state(self.name).is_some();
        if is_idle || !self.has_reached(retry_at_ms) {
            return Ok(Steps::new());
        }
        if let Some(steps) = self.promote_next(&from)? {
            return Ok(steps);
        }
        if !self.may_start(None)? {
            return Ok(Steps::new());
        }
        let (trigger, id) = ids::next(self.name, &self.record)?;
        self.record.sequence += 1;
        let existing = self.view.get(&JobKey::new(&id))?;
        if is_taken(self.view, &trigger)? || (existing.is_some() && !adopted) {
            // A user's run has one of the ids. The next step tries the next ones.
            return Ok(Steps::new());
        }
        if adopted {
            (self.record.start, self.record.state) = (None, from.clone());
            self.record.unconfirmed.retain(|job| *job != id);
        }
        let generation = self.record.desired;
        let steps = match &existing {
            None => {
                let mut request = self.admission(trigger, id.clone())?;
                request.membership = Some(self.membership(adopted));
                admit_run(self.view, &request)?.into_steps()
            }
            Some(job) => {
                if let Some(reason) = not_adoptable(job) {
                    self.fail(generation, &format!("cannot adopt job {id}: {reason}"), stable);
                    return Ok(Steps::new());
                }
                let mut record = job.value.clone();
                if let Some(team) = self.record.team() {
                    record.set_owner(&team_owner(team));
                }
                record.set_membership(Some(self.membership(adopted)));
                record.set_scaling(self.record.next_scaling(&self.desired()?.run));
                // Its owner reads more of the settings for the job of a deployment.
                record.set_tracking(Tracking { backend: None, ..job.tracking() });
                Steps::new().unchanged(&JobKey::new(&id), job).put_job(&id, Some(&job.value), &record)
            }
        };
        self.note_started(id, from, adopted);
        Ok(steps)
    }

    /// Makes a job of the desired generation the current one.
    pub(super) fn note_started(&mut self, id: JobId, from: SavedState, adopted: bool) -> CurrentJob {
        let (generation, now_ms) = (self.record.desired, self.tick.now_ms);
        if let SavedState::At(path) = &from {
            // The generation is about to forget an adopted job, whose state the next job may need too.
            self.record.grant(path, self.record.directories_for(&from));
        }
        self.update_generation(generation, |generation| generation.job = Some(id.clone()));
        let action = match &from {
            _ if adopted => format!("adopting job {id}"),
            _ if self.record.is_on_flink() => format!("starting job {id} from {}", from.describe()),
            _ => format!("starting job {id}"),
        };
        self.info(&format!("generation {generation}: {action}"));
        let current = CurrentJob {
            job: id,
            generation,
            from,
            admitted_at_ms: now_ms,
            activity: Activity::Waiting,
            activity_since_ms: now_ms,
            phase: JobPhase::Starting,
            failed_stops: 0,
            last_result: 0,
            extra: Default::default(),
        };
        self.record.current.insert(current).clone()
    }

    pub(super) fn membership(&self, adopted: bool) -> Membership {
        let (deployment, unconfirmed) = (self.name.to_owned(), self.record.unconfirmed.clone());
        Membership { deployment, adopted, unconfirmed, extra: Default::default() }
    }

    /// Returns the request for the next run of the desired generation.
    pub(super) fn admission(&self, trigger: TriggerId, id: JobId) -> Result<Admission, Rejection> {
        let generation = self.desired()?;
        let mut request = generation.run.admission(trigger, id, self.record.pin_holder(), self.tick);
        let (stated, spec) = (&mut request.stated, &mut request.spec);
        if let SavedState::At(path) = self.record.next_state() {
            (spec.savepoint_path, spec.restore_mode) = (Some(path), Some(RestoreMode::NoClaim));
            stated.savepoint_path.clone_from(&spec.savepoint_path);
        }
        request.readable_state = self.record.directories_for(&self.record.next_state());
        request.state_name = self.record.has_separate_state().then(|| self.record.state_name(self.name));
        if self.record.is_stateful() {
            spec.configuration.entry(RETENTION.0.to_owned()).or_insert_with(|| RETENTION.1.to_owned());
        }
        request.options = labelled(&generation.run, self.name, generation.number);
        request.options.flink_version = generation.flink().map(Into::into);
        request.actor =
            Actor::recorded(generation.user.as_ref(), generation.restricted).for_team(self.record.team());
        request.membership = Some(self.membership(false));
        request.state_policy = self.record.state_policy(StatePolicy::default());
        request.scaling = self.record.next_scaling(&generation.run);
        request.scaling.status.slots = request.scaling.status.slots.min(self.fitting_slots);
        Ok(request)
    }
}
