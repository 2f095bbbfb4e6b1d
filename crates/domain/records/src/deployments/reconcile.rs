//! Plans the next step of one deployment: it observes the jobs, decides, and acts.

use kv_client::Stored;

use super::decision::{JobDecision, StartDecision};
use super::draft::Draft;
use super::timers::Timers;
use super::{Tick, ids};
use crate::jobs::Orphan;
use crate::keys::{DeploymentKey, JobKey, NewestStateKey, NodeSeenKey, PinKey, SecretKey};
use crate::nodes;
use crate::owner_rights::OwnerRights;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{CurrentJob, Deployment, DeploymentEvent, Generation, Job};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The most decisions in one step. An upgrade has at most two preparations, and another decision follows each.
const MAX_DECISIONS: usize = 3;

/// The result of a step.
#[derive(Debug, Clone, Default)]
pub struct Stepped {
    /// When another step is due, by the date of its [`Tick`], even if neither the deployment nor its job changes.
    pub due_ms: Option<u64>,
    /// What the step has done or observed.
    pub events: Vec<DeploymentEvent>,
    /// What the step has decided to wait for.
    pub waits_for: Option<&'static str>,
}

/// Selects the input of [`step`], given the deployment's record as it was just read.
pub fn reconcile_scope(key: &DeploymentKey, record: &Deployment) -> Result<Scope, Rejection> {
    let (trigger, next) = ids::next(&key.name, record)?;
    let mut scope = Scope::run(&trigger).and_key(&JobKey::new(&next)).and_key(key).and_nodes();
    if let Some(job) = record.job() {
        scope = scope.and_job(job).and_key(&NewestStateKey(job.clone())).and_all::<NodeSeenKey>();
    }
    scope = record.next_job().iter().fold(scope, |scope, job| scope.and_job(job));
    let Some(desired @ Generation { run, .. }) = record.generation(record.desired) else { return Ok(scope) };
    scope = OwnerRights::of_generation(record, desired).add_memberships(scope);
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
    let job = record.job().map(|job| view.get(&JobKey::new(job))).transpose()?.flatten();
    let timers = Timers::of(&record, job.as_deref(), tick);
    let mut draft = Draft { view, live, name: &key.name, tick, timers, record, due: None, waits_for: None };
    let (mut txn, mut live_job) = (TxnBuilder::new(), None);
    draft.observe_next()?;
    if let Some(mut current) = draft.record.current.take() {
        match job {
            Some(job) if !job.state.is_terminal() => {
                let stranded = Orphan::as_waiting(view, &current.job, &job, None);
                draft.observe(&mut current, stranded.as_ref().unwrap_or(&job));
                // The scope has the packages of the generation that was desired, so a rollback takes a step of its own.
                if draft.record.desired == stored.desired {
                    txn = steer(&mut draft, &mut current, &job)?;
                }
                draft.record.current = Some(current);
                live_job = Some(stranded.unwrap_or(job.value));
            }
            job => draft.conclude(current, job.map(|job| job.value))?,
        }
    }
    draft.settle_policy();
    let is_deleted = draft.record.current.is_none() && draft.record.goal.is_deletion();
    if is_deleted {
        draft.info("deleted");
        let holder = stored.pin_holder();
        txn = stored
            .pinned()
            .iter()
            .fold(txn.delete(key), |txn, package| txn.delete(&PinKey::new(package, &holder)));
    } else if draft.record.current.is_none() && draft.record.desired == stored.desired {
        txn = start(&mut draft)?;
    }
    // The view does not have a next job that this step has admitted.
    if draft.record.next_job() == stored.next_job()
        && let Some(reason) = draft.situation().why_cancel_next()?
    {
        txn = txn.and(draft.cancel_next(reason)?);
    }
    match draft.record.obstacle.clone() {
        None => draft.record.obstacle_since_ms = 0,
        Some(_) if stored.obstacle.is_some() => {}
        Some(obstacle) => draft.warn(&format!("generation {} cannot start: {obstacle}", stored.desired)),
    }
    draft.assess(live_job.as_ref(), &stored);
    draft.timers.store(&mut draft.record, live_job.as_ref());
    if let Some(steady_ms) = tick.steady_ms {
        draft.record.note_job_ends(steady_ms);
    }
    if draft.record != stored.value && has_mixed_dispatchers(view) {
        keep_wording(&mut draft.record, &stored);
    }
    let known = stored.events.last().map_or(0, |last| last.number);
    let events = draft.record.events.iter().filter(|event| event.number > known).cloned().collect();
    let txn = txn.when(!is_deleted && draft.record != stored.value, |txn| txn.put(key, &draft.record));
    Ok(txn.if_unchanged(key, &stored).returning(Stepped {
        due_ms: draft.due.map(|due| tick.now_ms.saturating_add(due.ms_since(draft.timers.now))),
        events,
        waits_for: draft.waits_for,
    }))
}

fn has_mixed_dispatchers(view: &View) -> bool {
    let live = nodes::live(view).unwrap_or_default();
    let mut versions = live.iter().filter(|(_, node)| node.is_dispatcher()).map(|(_, node)| &node.version);
    versions.next().is_some_and(|first| versions.any(|other| other != first))
}

/// Versions word the same reason differently, and their dispatchers would keep overwriting each other's text.
fn keep_wording(record: &mut Deployment, stored: &Deployment) {
    if record.desired != stored.desired {
        return;
    }
    if record.obstacle.is_some() && stored.obstacle.is_some() {
        record.obstacle.clone_from(&stored.obstacle);
    }
    for problem in &mut record.health.problems {
        if let Some(known) = stored.problems().iter().find(|known| known.kind == problem.kind) {
            problem.cause.clone_from(&known.cause);
        }
    }
}

/// Returns the writes for a deployment that has a live job.
fn steer(
    draft: &mut Draft<'_>,
    current: &mut CurrentJob,
    job: &Stored<Job>,
) -> Result<TxnBuilder, Rejection> {
    for _ in 0..MAX_DECISIONS {
        match draft.situation().decide_on_job(current, job)? {
            JobDecision::Prepare(preparation) => draft.prepare(preparation),
            decision => return draft.act_on_job(decision, current, job),
        }
    }
    Ok(TxnBuilder::new())
}

/// Returns the writes for a deployment that has no job.
fn start(draft: &mut Draft<'_>) -> Result<TxnBuilder, Rejection> {
    for _ in 0..MAX_DECISIONS {
        match draft.situation().decide_on_start()? {
            StartDecision::Prepare(preparation) => draft.prepare(preparation),
            decision => return draft.act_on_start(decision),
        }
    }
    Ok(TxnBuilder::new())
}
