//! Plans the next step of one deployment.

use super::{Tick, ids};
use crate::jobs::Orphan;
use crate::keys::{DeploymentKey, JobKey, NewestStateKey, NodeSeenKey, PinKey, SecretKey};
use crate::plan::{Plan, Steps};
use crate::record::{Deployment, DeploymentEvent, Generation, Verdict};
use crate::refusal::{Class, Rejection};
use crate::view::{Scope, View};

/// The longest failure that the record keeps. The job's record has the whole text.
const MAX_REASON_CHARS: usize = 2000;

/// The result of a step.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Stepped {
    /// When another step is due even if neither the deployment nor its job changes.
    pub due_ms: Option<u64>,
    /// What the step has done or observed.
    pub events: Vec<DeploymentEvent>,
}

/// Selects the input of [`step`], given the deployment's record as it was just read.
pub fn reconcile_scope(key: &DeploymentKey, record: &Deployment) -> Result<Scope, Rejection> {
    let (trigger, next) = ids::next(&key.name, record)?;
    let mut scope = Scope::run(&trigger).and_key(&JobKey::new(&next)).and_key(key).and_nodes();
    if let Some(job) = record.job() {
        scope = scope.and_job(job).and_key(&NewestStateKey(job.clone())).and_all::<NodeSeenKey>();
    }
    scope = record.next_job().iter().fold(scope, |scope, job| scope.and_job(job));
    let Some(Generation { run, .. }) = record.generation(record.desired) else { return Ok(scope) };
    scope = run.add_packages(scope, &record.pin_holder());
    let secrets = run.options.secret_names(&run.spec.configuration);
    Ok(secrets.iter().fold(scope, |scope, name| scope.and_key(&SecretKey::new(name))))
}

/// Plans a deployment's next step. `live` is a dispatcher's watch cache, from which it estimates whether the next job
/// would start. Without it, the nodes count as idle. Scope: [`reconcile_scope`].
pub fn step(
    view: &View,
    key: &DeploymentKey,
    tick: &Tick,
    live: Option<&View>,
) -> Result<Plan<Stepped>, Rejection> {
    let Some(stored) = view.get(key)? else { return Ok(Plan::already(Stepped::default())) };
    let record = Deployment { obstacle: None, ..stored.value.clone() };
    let mut step = Step { view, live, name: &key.name, tick, record, fitting_slots: u32::MAX, due_ms: None };
    let (mut steps, mut live_job) = (Steps::new(), None);
    step.observe_next()?;
    if let Some(mut current) = step.record.current.take() {
        match view.get(&JobKey::new(&current.job))? {
            Some(job) if !job.state.is_terminal() => {
                let stranded = Orphan::as_waiting(view, &current.job, &job, None);
                step.observe(&mut current, stranded.as_ref().unwrap_or(&job));
                // The scope has the packages of the generation that was desired, so a rollback takes a step of its own.
                if step.record.desired == stored.desired {
                    steps = step.steer(&mut current, &job)?;
                }
                step.record.current = Some(current);
                live_job = Some(stranded.unwrap_or(job.value));
            }
            job => step.conclude(current, job.map(|job| job.value))?,
        }
    }
    step.settle_policy();
    let is_deleted = step.record.current.is_none() && step.record.goal.is_deletion();
    if is_deleted {
        step.info("deleted");
        let holder = stored.pin_holder();
        steps = stored
            .pinned()
            .iter()
            .fold(steps.delete(key), |steps, unit| steps.delete(&PinKey::new(unit, &holder)));
    } else if step.record.current.is_none() && step.record.desired == stored.desired {
        steps = step.start()?;
    }
    steps = steps.and(step.cancel_unwanted_next(stored.next.as_ref())?);
    match step.record.obstacle.clone() {
        None => step.record.obstacle_since_ms = 0,
        Some(_) if stored.obstacle.is_some() => {}
        Some(obstacle) => step.warn(&format!("generation {} cannot start: {obstacle}", stored.desired)),
    }
    step.assess(live_job.as_ref());
    let known = stored.events.last().map_or(0, |last| last.number);
    let events = step.record.events.iter().filter(|event| event.number > known).cloned().collect();
    let steps = steps.when(!is_deleted && step.record != stored.value, |steps| steps.put(key, &step.record));
    Ok(steps.unchanged(key, &stored).answer(Stepped { due_ms: step.due_ms, events }))
}

/// A step that is being planned. The other modules add its parts. The current job is passed to them beside the record.
pub(super) struct Step<'a> {
    pub view: &'a View,
    pub live: Option<&'a View>,
    pub name: &'a str,
    pub tick: &'a Tick,
    pub record: Deployment,
    /// The most slots with which a scaled job is admitted.
    pub fitting_slots: u32,
    due_ms: Option<u64>,
}

impl Step<'_> {
    /// True if this time has come. Otherwise the next step is due then.
    pub fn has_reached(&mut self, at_ms: u64) -> bool {
        if at_ms > self.tick.now_ms {
            self.due_ms = Some(self.due_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
        }
        at_ms <= self.tick.now_ms
    }

    pub fn info(&mut self, text: &str) {
        self.record.note(self.tick.now_ms, false, text);
    }

    pub fn warn(&mut self, text: &str) {
        self.record.note(self.tick.now_ms, true, text);
    }

    pub fn desired(&self) -> Result<&Generation, Rejection> {
        let text = || format!("deployment {} lacks its generation {}", self.name, self.record.desired);
        self.record.generation(self.record.desired).ok_or_else(|| Rejection::new(Class::Unreadable, text()))
    }

    pub fn is_pending(&self, generation: u32) -> bool {
        self.record.generation(generation).is_some_and(|it| it.verdict == Verdict::Pending)
    }

    pub fn update_generation(&mut self, number: u32, change: impl FnOnce(&mut Generation)) {
        self.record.generations.iter_mut().find(|generation| generation.number == number).map(change);
    }

    /// Records a failure, and returns its text as it is kept.
    pub fn note_failure(&mut self, reason: &str) -> String {
        self.warn(reason);
        self.record.failure.insert(reason.chars().take(MAX_REASON_CHARS).collect()).clone()
    }

    /// Fails a generation that has not been healthy. If it is the desired one, `fallback` takes its place.
    pub fn fail(&mut self, number: u32, reason: &str, fallback: Option<u32>) {
        let reason = self.note_failure(reason);
        if !self.is_pending(number) {
            return;
        }
        self.update_generation(number, |generation| generation.verdict = Verdict::Failed(reason));
        if let Some(fallback) = fallback.filter(|_| self.record.desired == number) {
            self.warn(&format!("generation {number} has failed; returning to generation {fallback}"));
            self.record.desired = fallback;
            self.record.start.take_if(|(from, _)| *from > fallback);
        }
    }

    /// Keeps the settings of a generation that has become healthy, and withdraws those of one that has failed. That
    /// waits for the end of its job, because a checkpoint may still turn up that makes it healthy.
    fn settle_policy(&mut self) {
        let record = &mut self.record;
        let running = record.current.as_ref().map_or(0, |current| current.generation);
        let (stable, newest) = (record.stable, record.desired.max(running));
        record.replaced_policy.take_if(|(number, _)| Some(*number) <= stable);
        if let Some((number, policy)) = record.replaced_policy.take_if(|(number, _)| newest < *number) {
            record.policy = policy;
            self.info(&format!("restored the settings from before generation {number}"));
        }
    }
}
