//! Defines what a deployment's step reads, and the questions that its parts share. Nothing here changes a record.

use kv_client::Stored;

use super::timers::{Moment, Timers};
use super::validate::labelled;
use super::{Tick, ids};
use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::TriggerId;
use crate::owner_rights::OwnerRights;
use crate::ownership::{Actor, Owned as _};
use crate::record::{
    Deployment, Generation, Goal, Job, Membership, NextJob, Problem, ProblemKind, RestoreMode, SavedState,
    StatePolicy,
};
use crate::rejection::{Class, Rejection};
use crate::runs::Admission;
use crate::view::View;

/// Flink's key that makes the last checkpoint outlive a job that fails or is cancelled.
const RETENTION: (&str, &str) =
    ("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");

/// The input of a decision. The current job is passed beside the record, which lacks it meanwhile.
pub(super) struct Situation<'a> {
    pub view: &'a View,
    /// A dispatcher's watch cache, which has the load of the nodes.
    pub live: Option<&'a View>,
    pub name: &'a str,
    pub tick: &'a Tick,
    pub timers: &'a Timers,
    pub record: &'a Deployment,
}

impl<'a> Situation<'a> {
    pub(crate) fn is_past(&self, moment: Moment) -> bool {
        moment <= self.timers.now
    }

    pub(crate) fn desired(&self) -> Result<&'a Generation, Rejection> {
        let text = || format!("deployment {} lacks its generation {}", self.name, self.record.desired);
        self.record.generation(self.record.desired).ok_or_else(|| Rejection::new(Class::Unreadable, text()))
    }

    /// Returns the job that was started early, with its record.
    pub(crate) fn next_job(&self) -> Result<Option<(NextJob, Stored<Job>)>, Rejection> {
        let Some(next) = self.record.next.clone() else { return Ok(None) };
        Ok(self.view.get(&JobKey::new(&next.job))?.map(|job| (next, job)))
    }

    /// True if the deployment would admit the same job now.
    pub(crate) fn wants(&self, next: &NextJob, job: &Job) -> bool {
        let record = self.record;
        record.goal == Goal::Run
            && record.desired == next.generation
            && record.generation(next.generation).is_some_and(|it| it.job.as_ref() == Some(&next.job))
            && record.sequence_of(next.job.as_str()) == Some(record.sequence)
            && record.current.as_ref().is_none_or(|current| current.generation < next.generation)
            && record.policy.start_early != Some(false)
            && job.state_policy.is_stateful == record.is_stateful()
    }

    /// Returns the job's stall, if its owner has found one. [`crate::progress::Judge`] defines when a job is stalled.
    pub(crate) fn stall_of(&self, job: &Job) -> Option<Problem> {
        job.problems.iter().find(|problem| problem.kind == ProblemKind::StalledCheckpoints).cloned()
    }

    /// True if a run has this trigger id, or has had it.
    pub(crate) fn is_taken(&self, trigger: &TriggerId) -> Result<bool, Rejection> {
        let run = self.view.created_at(&RunKey::new(trigger))?;
        Ok(run.or(self.view.created_at(&RunTokenKey::new(trigger))?).is_some())
    }

    pub(crate) fn membership(&self, adopted: bool) -> Membership {
        let (deployment, unconfirmed) = (self.name.to_owned(), self.record.unconfirmed.clone());
        Membership { deployment, adopted, unconfirmed, extra: Default::default() }
    }

    /// Returns the request for the next run of the desired generation.
    pub(crate) fn admission(&self) -> Result<Admission, Rejection> {
        let generation = self.desired()?;
        let (trigger, id) = ids::next(self.name, self.record)?;
        let mut request = generation.run.admission(trigger, id, self.record.pin_holder(), self.tick);
        let (stated, spec) = (&mut request.submission.stated, &mut request.spec);
        if let SavedState::At { path, .. } = self.record.next_state() {
            (spec.savepoint_path, spec.restore_mode) = (Some(path), Some(RestoreMode::NoClaim));
            stated.savepoint_path.clone_from(&spec.savepoint_path);
        }
        request.managed.rights_of =
            OwnerRights::of_generation(self.record, generation).owner().map(Into::into);
        request.readable_state = self.record.directories_for(&self.record.next_state());
        request.managed.state_name =
            self.record.has_separate_state.then(|| self.record.state_name(self.name));
        if self.record.is_stateful() {
            spec.configuration.entry(RETENTION.0.to_owned()).or_insert_with(|| RETENTION.1.to_owned());
        }
        request.submission.options = labelled(&generation.run, self.name, generation.number);
        request.submission.options.flink_version = generation.flink().map(Into::into);
        request.submission.actor =
            Actor::recorded(generation.user.as_ref(), generation.restricted).for_team(self.record.team());
        request.managed.membership = Some(self.membership(false));
        request.managed.state_policy = self.record.state_policy(StatePolicy::default());
        request.managed.scaling = self.record.next_scaling(&generation.run);
        request.managed.failed_on = self.record.failed_on.clone();
        let known = self.record.graph_slots.filter(|(number, _)| *number == generation.number);
        request.managed.graph_slots = known.map_or(0, |(_, slots)| slots);
        Ok(request)
    }
}
