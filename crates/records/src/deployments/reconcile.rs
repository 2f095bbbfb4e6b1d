//! Plans the next step of one deployment.

use super::{Tick, ids};
use crate::keys::{DeploymentKey, JobKey, PinKey, SecretKey};
use crate::plan::{Plan, Steps};
use crate::record::{Deployment, Generation, Verdict};
use crate::refusal::{Class, Rejection};
use crate::view::{Scope, View};

/// The longest failure that the record keeps. The job's record has the whole text.
const MAX_REASON_CHARS: usize = 2000;

/// Selects the input of [`reconcile`], given the deployment's record as it was just read.
pub fn reconcile_scope(key: &DeploymentKey, record: &Deployment) -> Result<Scope, Rejection> {
    let (trigger, next) = ids::next(&key.name, record)?;
    let mut scope = Scope::run(&trigger).and_key(&JobKey::new(&next)).and_key(key).and_nodes();
    scope = record.job().into_iter().fold(scope, Scope::and_job);
    let Some(Generation { run, .. }) = record.generation(record.desired) else { return Ok(scope) };
    scope = run.add_packages(scope, &record.pin_holder());
    let secrets = run.options.secret_names(&run.spec.configuration);
    Ok(secrets.iter().fold(scope, |scope, name| scope.and_key(&SecretKey::new(name))))
}

/// Plans a deployment's next step. Its result is the time at which another is due even if neither the deployment nor
/// its job changes. Scope: [`reconcile_scope`].
pub fn reconcile(view: &View, key: &DeploymentKey, tick: &Tick) -> Result<Plan<Option<u64>>, Rejection> {
    let Some(stored) = view.get(key)? else { return Ok(Plan::already(None)) };
    let record = Deployment { obstacle: None, ..stored.value.clone() };
    let mut step = Step { view, name: &key.name, tick, record, due_ms: None };
    let mut steps = Steps::new();
    if let Some(mut current) = step.record.current.take() {
        match view.get(&JobKey::new(&current.job))? {
            Some(job) if !job.state.is_terminal() => {
                step.observe(&mut current, &job);
                // The scope has the packages of the generation that was desired, so a rollback takes a step of its own.
                if step.record.desired == stored.desired {
                    steps = step.steer(&mut current, &job)?;
                }
                step.record.current = Some(current);
            }
            job => step.conclude(current, job.as_deref()),
        }
    }
    if step.record.current.is_none() && step.record.deleting.is_some() {
        let (holder, steps) = (stored.pin_holder(), Steps::new().unchanged(key, &stored).delete(key));
        return Ok(stored
            .pinned()
            .iter()
            .fold(steps, |steps, unit| steps.delete(&PinKey::new(unit, &holder)))
            .answer(None));
    }
    if step.record.current.is_none() && step.record.desired == stored.desired {
        steps = step.start()?;
    }
    let steps = steps.when(step.record != stored.value, |steps| steps.put(key, &step.record));
    Ok(steps.unchanged(key, &stored).answer(step.due_ms))
}

/// A step that is being planned. The other modules add its parts. The current job is passed to them beside the record.
pub(super) struct Step<'a> {
    pub view: &'a View,
    pub name: &'a str,
    pub tick: &'a Tick,
    pub record: Deployment,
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

    pub fn desired(&self) -> Result<&Generation, Rejection> {
        let text = || format!("deployment {} lacks its generation {}", self.name, self.record.desired);
        self.record.generation(self.record.desired).ok_or_else(|| Rejection::new(Class::Unreadable, text()))
    }

    pub fn is_pending(&self, generation: u32) -> bool {
        self.record.generation(generation).is_some_and(|it| it.verdict == Verdict::Pending)
    }

    pub fn set_verdict(&mut self, generation: u32, verdict: Verdict) {
        if let Some(found) = self.record.generations.iter_mut().find(|it| it.number == generation) {
            found.verdict = verdict;
        }
    }

    /// Records a failure, and returns its text as it is kept.
    pub fn note_failure(&mut self, reason: &str) -> String {
        self.record.failure.insert(reason.chars().take(MAX_REASON_CHARS).collect()).clone()
    }

    /// Fails a generation that has not been healthy. If it is the desired one, `fallback` takes its place.
    pub fn fail(&mut self, generation: u32, reason: &str, fallback: Option<u32>) {
        let reason = self.note_failure(reason);
        if !self.is_pending(generation) {
            return;
        }
        self.set_verdict(generation, Verdict::Failed(reason));
        if let Some(fallback) = fallback.filter(|_| self.record.desired == generation) {
            self.record.desired = fallback;
            self.record.start.take_if(|(from, _)| *from > fallback);
        }
    }
}
