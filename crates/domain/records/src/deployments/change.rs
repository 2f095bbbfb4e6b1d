//! Plans a user's request to a deployment. It changes only what is desired, and pins the packages of each generation.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Stored;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::difference::policy_fields;
use super::failed::APPLY;
use super::first_start::EarlierState;
use super::grants::NextState;
use super::validate::{check_name, check_run, lacks_checkpoints, not_adoptable};
use crate::jobs::{check_path, check_request_id};
use crate::keys::{DeploymentKey, JobKey, PinKey};
use crate::names::TriggerId;
use crate::owner_rights::OwnerRights;
use crate::ownership::{Actor, Owned as _};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Deployment, DeploymentPolicy, Generation, GenerationVerdict, Goal, JobPhase, KeptPackages, Pin,
    RunTemplate, SavedState, StartFrom,
};
use crate::rejection::Rejection;
use crate::runs::template::{Difference, between, run_fields};
use crate::view::{Scope, View};

const MAX_GENERATIONS: usize = 10;
/// The transaction that deletes a deployment also deletes its pins.
const MAX_PINS: usize = 96;

/// What a user asks of a deployment.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "the variants are released, and a request has one")]
pub enum Change {
    /// Creates the deployment, or gives it these settings and this run.
    Apply(DeploymentPolicy, Box<RunTemplate>),
    /// Replaces the job with an equal one. Packages that are named without a version are resolved again.
    Restart,
    /// Returns to the run of this generation, by default of the last healthy one with another run. The state stays.
    Rollback(Option<u32>),
    /// Stops the job as for an upgrade, and starts no other.
    Suspend,
    /// Ends a suspension.
    Resume,
    /// Stops the job as for an upgrade, and deletes the record.
    Delete,
    /// Cancels the job, and deletes the record.
    ForceDelete,
    /// Replaces the job with one whose operators have the parallelism of the program again.
    ResetScaling,
}

/// A user's request.
#[derive(Debug, Clone)]
pub struct ChangeRequest {
    /// The deployment's name.
    pub name: String,
    /// What to do.
    pub change: Change,
    /// Where the next job takes its state from. Defaults to `None`: from the last job.
    pub start: Option<StartFrom>,
    /// The idempotency key. Defaults to none.
    pub id: Option<String>,
    /// Who asks.
    pub actor: Actor,
    /// Random bits, which identify a new deployment.
    pub dice: u64,
    /// The wall-clock time.
    pub now_ms: u64,
    /// The path from [`state_to_check`], with the directories that the caller has authorized for it. Defaults to none.
    pub grant: Option<(String, BTreeSet<String>)>,
    /// True if the directory of the deployment's name has files before its first application. Defaults to false.
    pub is_directory_taken: bool,
    /// What earlier deployments of this name have left, which matters if the request creates one. Defaults to nothing.
    pub earlier_state: EarlierState,
    /// Whether a run that equals a failed generation is tried again. Defaults to `None`: as a new generation, but not
    /// before the backoff of one that is being retried.
    pub retries: Option<bool>,
    /// True if the run's script is known to enable checkpoints. Defaults to false.
    pub script_has_checkpoints: bool,
}

impl ChangeRequest {
    /// Creates a request with the defaults.
    pub fn new(name: String, change: Change, actor: Actor, dice: u64, now_ms: u64) -> Self {
        Self {
            name,
            change,
            start: None,
            id: None,
            actor,
            dice,
            now_ms,
            grant: None,
            is_directory_taken: false,
            earlier_state: EarlierState::Absent,
            retries: None,
            script_has_checkpoints: false,
        }
    }
}

/// What a request to a deployment has changed, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Changed {
    /// The generation that is to run.
    pub generation: u32,
    /// True if the request has created that generation.
    pub is_new: bool,
    /// The fields that differ from those before.
    pub differences: Vec<Difference>,
    /// The state that the next job starts from, as a message for users.
    pub starts_from: String,
    /// Parts of the request that have no effect, or are probably mistakes.
    pub warnings: Vec<String>,
    /// In a dry run, what would keep the job from starting on this cluster. Absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// With `plan`, the trigger id of the run that checks the job. It finishes or fails with the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<TriggerId>,
    /// Why `generation` has failed, if the request equals it and was therefore not applied. `retry` applies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_failure: Option<String>,
}

/// Selects the input of [`change`], given the deployment's record as it was just read.
pub fn change_scope(request: &ChangeRequest, known: Option<&Deployment>) -> Scope {
    let mut scope = Scope::default().and_key(&DeploymentKey::new(&request.name));
    if let Some(StartFrom::Adopt(job)) = &request.start {
        scope = scope.and_key(&JobKey::new(job));
    }
    let run = match &request.change {
        Change::Apply(_, run) => run,
        Change::Restart => {
            if let Some(rights) = known.and_then(OwnerRights::of_deployment) {
                scope = rights.add_memberships(scope);
            }
            let desired =
                known.and_then(|record| Some((record.generation(record.desired)?, record.pin_holder())));
            return desired
                .iter()
                .fold(scope, |scope, (desired, holder)| desired.run.add_versions(scope, holder));
        }
        Change::ForceDelete => return scope.and_all::<PinKey>(),
        _ => return scope,
    };
    scope = known
        .and_then(Deployment::job)
        .into_iter()
        .fold(scope, |scope, job| scope.and_key(&JobKey::new(job)));
    let holder = known.map_or_else(|| new_record(request).pin_holder(), Deployment::pin_holder);
    let desired = known.and_then(|record| record.generation(record.desired)).map(|it| it.run.packages());
    for package in desired.into_iter().flatten() {
        scope = scope.and_key(&PinKey::new(&package.id, &holder));
    }
    run.add_packages(scope, &holder)
}

/// Returns what [`change`] would do. The package of the run's JAR need not exist yet. Scope: [`change_scope`].
pub fn preview(view: &View, request: &ChangeRequest) -> Result<Changed, Rejection> {
    Ok(decide(view, request)?.1)
}

/// Returns the record that [`change`] would store, and the state of its next application, unless that is known to be
/// readable. Scope: [`change_scope`] and the deployment's job.
pub fn state_to_check(
    view: &View,
    request: &ChangeRequest,
) -> Result<Option<(Deployment, NextState)>, Rejection> {
    let (before, (record, _)) = (view.get(&DeploymentKey::new(&request.name))?, decide(view, request)?);
    let state = record.unchecked_state(view, &request.name, before.as_deref())?;
    Ok(state.map(|state| (record, state)))
}

/// Returns the record that [`change`] would store. Scope: [`change_scope`].
pub fn record_after(view: &View, request: &ChangeRequest) -> Result<Deployment, Rejection> {
    Ok(decide(view, request)?.0)
}

/// Stores a request. Scope: [`change_scope`].
pub fn change(view: &View, request: &ChangeRequest) -> Result<Plan<Changed>, Rejection> {
    let key = DeploymentKey::new(&request.name);
    if matches!(request.change, Change::ForceDelete) && view.is_damaged(&key)? {
        request.actor.check(view, &key)?;
        // Only the record knew the id that its pins have, which starts with zeros.
        let is_own = |(key, pin): &(PinKey, Stored<Pin>)| {
            pin.trigger.as_str() == request.name && key.job.as_str().starts_with(&"0".repeat(16))
        };
        let pins = view.all::<PinKey>()?.into_iter().filter(is_own).take(MAX_PINS);
        return Ok(pins
            .fold(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key), |txn, (pin, _)| {
                txn.delete(&pin)
            })
            .returning(Changed::default()));
    }
    let (stored, (record, changed)) = (view.get(&key)?, decide(view, request)?);
    if stored.as_ref().is_some_and(|stored| stored.value == record) {
        return Ok(Plan::already(changed));
    }
    let (mut txn, holder) =
        (TxnBuilder::new().if_unchanged(&key, stored.as_ref()).put(&key, &record), record.pin_holder());
    if let (Change::Apply(..) | Change::Restart, true, Some(desired)) =
        (&request.change, changed.is_new, record.generation(record.desired))
    {
        txn = desired.run.pin(view, txn, &holder, &request.name)?;
    }
    for package in stored.map(|stored| stored.pinned()).unwrap_or_default().difference(&record.pinned()) {
        txn = txn.delete(&PinKey::new(package, &holder));
    }
    Ok(txn.returning(changed))
}

fn new_record(request: &ChangeRequest) -> Deployment {
    Deployment {
        uid: format!("{:016x}", request.dice),
        policy: DeploymentPolicy::default(),
        generations: Vec::new(),
        desired: 0,
        stable: None,
        initial_savepoint: None,
        start: None,
        state: SavedState::Empty,
        goal: Goal::Run,
        replaced_policy: None,
        finished: None,
        sequence: 0,
        current: None,
        next: None,
        last_early_start: 0,
        unconfirmed: Vec::new(),
        savepoints: Vec::new(),
        failures: 0,
        retry_at_ms: 0,
        failure: None,
        obstacle: None,
        obstacle_since_ms: 0,
        restored_at_ms: 0,
        savepoint_failure: None,
        health: Default::default(),
        scaling: Default::default(),
        events: Vec::new(),
        ownership: request.actor.stamp(),
        state_grants: Default::default(),
        has_separate_state: false,
        withdrawn_policy: None,
        graph_slots: None,
        needs_savepoint: None,
        kept_packages: KeptPackages::of_new_record(&request.actor),
        timers: Default::default(),
        job_ends: Vec::new(),
        failed_on: Default::default(),
        restored_at_revision: None,
        extra: Default::default(),
    }
}

/// Returns the record after the request.
pub(super) fn decide(view: &View, request: &ChangeRequest) -> Result<(Deployment, Changed), Rejection> {
    let (name, key) = (&request.name, DeploymentKey::new(&request.name));
    check_name(name)?;
    request.id.iter().try_for_each(|id| check_request_id(id))?;
    request.actor.check(view, &key)?;
    let before = match (view.get(&key)?, &request.change) {
        (Some(stored), _) => stored.value,
        (None, Change::Apply(..)) => new_record(request),
        (None, _) => return Err(Rejection::not_found(format!("there is no deployment {name}"))),
    };
    let (mut record, mut changed) = (before.clone(), Changed::default());
    let own = before.generations.iter().find(|it| it.request.is_some() && it.request == request.id);
    match &request.change {
        _ if own.is_some() => {}
        Change::Delete if record.goal.is_deletion() => {}
        Change::Delete => record.goal = Goal::Delete,
        Change::ForceDelete => record.goal = Goal::ForceDelete,
        _ if record.goal.is_deletion() => {
            return Err(Rejection::wrong_state(format!("deployment {name} is being deleted")));
        }
        Change::Apply(policy, run) => changed.warnings = apply(view, &mut record, request, policy, run)?,
        Change::Suspend => record.goal = Goal::Suspend,
        Change::Resume if request.start.is_none() => {
            if let Some(advice) = record.missing_state(name) {
                return Err(Rejection::wrong_state(advice));
            }
            (record.goal, record.retry_at_ms) = (Goal::Run, 0);
            record.forget_failure();
        }
        Change::Resume | Change::Restart | Change::Rollback(_) => repeat(view, &mut record, request)?,
        Change::ResetScaling => {
            repeat(view, &mut record, request)?;
            record.scaling.reset_by = record.desired;
        }
    }
    if request.retries == Some(false)
        && let Some((number, reason)) = before.failure_repeated_by(&record)
    {
        changed.generation = number;
        changed.earlier_failure = Some(reason);
        changed.starts_from = before.describe_start();
        changed.differences = between(&fields(&before), &fields(&record));
        return Ok((before, changed));
    }
    if record != before {
        if request.is_directory_taken && !before.has_application() {
            record.has_separate_state = true;
        }
        if let Some((path, directories)) = &request.grant {
            record.grant(path, directories.clone());
        }
        record.failure = None;
        record.note(request.now_ms, false, &describe(request, &before, &record));
    }
    changed.generation = own.map_or(record.desired, |own| own.number);
    changed.is_new = own.is_some() || record.desired > before.desired;
    changed.differences = between(&fields(&before), &fields(&record));
    changed.starts_from = record.describe_start();
    Ok((record, changed))
}

/// Returns the settings and the run of the desired generation, by their names in a file.
fn fields(record: &Deployment) -> BTreeMap<String, String> {
    let run = record.generation(record.desired).map(|desired| run_fields(&desired.run));
    run.map(|run| run.into_iter().chain(policy_fields(&record.policy)).collect()).unwrap_or_default()
}

/// Describes a request that has changed the record.
fn describe(request: &ChangeRequest, before: &Deployment, after: &Deployment) -> String {
    let created = after.generation(after.desired).filter(|_| after.desired > before.desired);
    let text = match (created, &request.change) {
        (Some(generation), _) => {
            format!("generation {} was created by {}", generation.number, generation.cause)
        }
        (None, _) if after.desired < before.desired => format!("generation {} was withdrawn", before.desired),
        (None, Change::Suspend) => "suspending".to_owned(),
        (None, Change::Resume) => "resuming".to_owned(),
        (None, Change::Delete | Change::ForceDelete) => "deleting".to_owned(),
        (None, _) => "the settings were changed".to_owned(),
    };
    request.actor.name().map_or_else(|| text.clone(), |user| format!("{text} (user {user})"))
}

/// Returns the warnings.
fn apply(
    view: &View,
    record: &mut Deployment,
    request: &ChangeRequest,
    policy: &DeploymentPolicy,
    run: &RunTemplate,
) -> Result<Vec<String>, Rejection> {
    policy.check()?;
    check_run(&request.name, run, policy)?;
    if record.generations.is_empty() && EarlierState::concerns(run, policy, request.start.as_ref()) {
        request.earlier_state.check(&request.name, run)?;
    }
    let (mut run, mut start, mut warnings) = (run.clone(), request.start.clone(), Vec::new());
    let initial = run.stated.savepoint_path.take();
    run.spec.savepoint_path = None;
    if let Some(autoscale) = &policy.autoscale {
        warnings.extend(autoscale.prepare(&mut run, record)?);
    }
    let resets_scaling = record.resets_scaling(policy, &run, &mut warnings);
    if initial != record.initial_savepoint && record.stable.is_none() {
        if start.is_none() {
            start = record.start_of_file(initial.as_ref())?;
        }
        record.initial_savepoint = initial;
    } else if initial.is_some() && initial != record.initial_savepoint {
        warnings.push(
            "the run's savepoint applies only to the first start: use --from-savepoint to replace the state"
                .into(),
        );
    }
    let mut is_same = false;
    if let Some(desired) = record.generation(record.desired) {
        if desired.run.spec.engine != run.spec.engine {
            return Err(Rejection::wrong_state(format!(
                "deployment {} has engine {}: delete it to change its engine",
                request.name,
                desired.run.spec.engine.as_str()
            )));
        }
        is_same = run_fields(&desired.run) == run_fields(&run)
            && desired.run.unpinned(view, &record.pin_holder())?.is_none();
    }
    if !is_same && start.is_none() && !resets_scaling {
        is_same = withdraw_upgrade(view, record, &run)?;
    }
    if !request.script_has_checkpoints {
        warnings.extend(lacks_checkpoints(view, record, &run, policy));
    }
    let policy = DeploymentPolicy { extra: record.policy.extra.clone(), ..policy.clone() };
    let before = std::mem::replace(&mut record.policy, policy);
    if !is_same || start.is_some() || resets_scaling {
        let user = (request.actor.name().map(Into::into), request.actor.is_restricted());
        add(view, record, request, (run, user), APPLY.into(), start)?;
        if resets_scaling {
            record.scaling.reset_by = record.desired;
        }
        if before != record.policy && record.desired > 1 {
            record.replaced_policy.get_or_insert((record.desired, before));
        }
    } else {
        // These settings are for the generation that the deployment is returning to.
        record.replaced_policy.take_if(|(number, _)| *number > record.desired);
        if request.retries == Some(true) {
            record.forget_failure();
        }
        warnings.extend(record.ongoing_failure());
    }
    Ok(warnings)
}

/// Makes the running generation the desired one again, if it has this run and its job has not been asked to stop.
fn withdraw_upgrade(view: &View, record: &mut Deployment, run: &RunTemplate) -> Result<bool, Rejection> {
    let current = record.current.as_ref().filter(|current| current.phase == JobPhase::Running);
    let running = current.and_then(|current| record.generation(current.generation));
    let Some(running) = running.filter(|running| running.number < record.desired) else { return Ok(false) };
    let is_same = run_fields(&running.run) == run_fields(run) && running.run.packages() == run.packages();
    // A state that the user has chosen is for the next job, whichever that is.
    if !is_same || record.start.is_some() || run.unpinned(view, &record.pin_holder())?.is_some() {
        return Ok(false);
    }
    record.desired = running.number;
    Ok(true)
}

/// Adds a generation with the run of an earlier one.
fn repeat(view: &View, record: &mut Deployment, request: &ChangeRequest) -> Result<(), Rejection> {
    let (name, desired) = (&request.name, record.generation(record.desired));
    let is_other = |it: &&Generation| {
        it.verdict == GenerationVerdict::Healthy
            && desired.is_none_or(|desired| run_fields(&desired.run) != run_fields(&it.run))
    };
    let source = match request.change {
        Change::Rollback(Some(number)) => record.generation(number),
        Change::Rollback(None) => record.generations.iter().rfind(is_other),
        _ => desired,
    };
    let mut source = source.cloned().ok_or_else(|| {
        Rejection::not_found(format!(
            "there is no such generation to return to: see metactl deployment describe {name}"
        ))
    })?;
    let cause = match request.change {
        Change::Rollback(_) => format!("rollback to {}", source.number),
        Change::ResetScaling => "a reset of the parallelism".to_owned(),
        Change::Restart if record.goal == Goal::Suspend => {
            return Err(Rejection::wrong_state(format!("deployment {name} is suspended: resume it")));
        }
        Change::Restart => {
            let audience = OwnerRights::of_generation(record, &source).audience(view)?;
            source.run = source.run.resolved_again(view, &audience)?;
            "restart".to_owned()
        }
        _ => {
            record.goal = Goal::Run;
            "resume".to_owned()
        }
    };
    // The run may be from before the autoscaler was turned on.
    if let Some(autoscale) = &record.policy.autoscale {
        autoscale.prepare(&mut source.run, record)?;
    }
    add(view, record, request, (source.run, (source.user, source.restricted)), cause, request.start.clone())?;
    // Like its packages, only a restart resolves the line of Flink again.
    if let Some(added) = record.generations.last_mut().filter(|_| !matches!(request.change, Change::Restart))
    {
        added.flink_line = source.flink_line;
    }
    Ok(())
}

/// Adds a generation and makes it the desired one. It runs on behalf of a user, who may be restricted.
fn add(
    view: &View,
    record: &mut Deployment,
    request: &ChangeRequest,
    (run, (user, restricted)): (RunTemplate, (Option<String>, bool)),
    cause: String,
    start: Option<StartFrom>,
) -> Result<(), Rejection> {
    let number = record.generations.last().map_or(1, |last| last.number + 1);
    if let Some(start) = start {
        check_start(view, record, &run, &start)?;
        record.start = Some((number, start));
    }
    let (request, created_at_ms) = (request.id.clone(), request.now_ms);
    record.generations.push(Generation {
        number,
        run,
        user,
        restricted,
        cause,
        request,
        created_at_ms,
        verdict: GenerationVerdict::Pending,
        job: None,
        flink_line: None,
        extra: Default::default(),
    });
    (record.desired, record.failures, record.retry_at_ms) = (number, 0, 0);
    let needed = [Some(number), record.stable, record.current.as_ref().map(|current| current.generation)];
    while record.generations.len() > MAX_GENERATIONS || record.pinned().len() > MAX_PINS {
        let Some(oldest) = record.generations.iter().position(|it| !needed.contains(&Some(it.number))) else {
            break;
        };
        record.generations.remove(oldest);
    }
    Ok(())
}

fn check_start(
    view: &View,
    record: &Deployment,
    run: &RunTemplate,
    start: &StartFrom,
) -> Result<(), Rejection> {
    match start {
        StartFrom::Empty => Ok(()),
        _ if run.spec.engine.is_process() => {
            Err(Rejection::bad_request("a deployment of engine process has no state"))
        }
        StartFrom::Savepoint(path) => check_path("savepoint", path),
        StartFrom::Adopt(id) => {
            let busy = record.job().map(|own| format!("the deployment has job {own}: suspend it first"));
            let job = view.get(&JobKey::new(id))?;
            let unfit = job.as_ref().and_then(|job| not_adoptable(job));
            // The deployment controls the job, and its later jobs read the job's state.
            let team = job.as_ref().and_then(|job| job.value.team());
            let foreign = team
                .filter(|team| Some(*team) != record.team())
                .map(|team| format!("its state belongs to team {team}: use a deployment of that team"));
            busy.or(unfit).or(foreign).map_or(Ok(()), |reason| {
                Err(Rejection::wrong_state(format!("cannot adopt job {id}: {reason}")))
            })
        }
    }
}
