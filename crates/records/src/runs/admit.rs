//! Admits a run: one transaction creates the run and its job.
//!
//! If two dispatchers race with the same trigger id, exactly one transaction finds the keys absent. The other
//! dispatcher reads the winner's records and returns the same response.

use std::collections::BTreeMap;

use meta_types::LeaseId;
use meta_types::controls::{Control, active};

use super::hold::first_request;
use super::request::differing_fields;
use crate::keys::{JobKey, NodeKey, PinKey, RunKey, RunOwnerKey, RunTokenKey, UnitKey};
use crate::names::{JobId, TriggerId};
use crate::nodes;
use crate::ownership::Actor;
use crate::packages::guard_ready;
use crate::plan::{Plan, Steps};
use crate::record::{
    Capabilities, Job, JobSpec, JobState, Labels, NodeRef, PackageRef, Phase, Pin, Run, RunOwner,
    StatedRequest, TokenEnd,
};
use crate::refusal::{Class, Rejection};
use crate::time::rfc3339;
use crate::view::View;

/// The maximum number of packages per job, which keeps admission within a transaction's operation limit.
pub const MAX_PACKAGES: usize = 32;

/// A request to create a run and its job.
#[derive(Debug, Clone)]
pub struct Admit {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The request as the client sent it.
    pub stated: StatedRequest,
    /// The job's id: the request's, or 128 random bits.
    pub job: JobId,
    /// The job's specification, with every default and `latest` resolved.
    pub spec: JobSpec,
    /// The dispatcher that will own the run.
    pub dispatcher: NodeRef,
    /// That dispatcher's lease.
    pub lease: LeaseId,
    /// True for the internal run behind a synchronous request.
    pub hidden: bool,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

/// The result of an admission. An equal retry gets the same job and program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// The run's job id.
    pub job: JobId,
    /// The package that holds the admitted JAR, or `None` if only the run's token is left. If the caller uploaded a
    /// different private package for this request, it lost the race and removes that package.
    pub program: Option<PackageRef>,
    /// True if this transaction created the run.
    pub new: bool,
}

/// The admission of an earlier, equal request.
pub type Earlier = Admitted;

/// Looks up an earlier request with this trigger id, and returns `None` if the run can be admitted. Fails with
/// [`Class::Different`], naming the fields, if the requests differ, and with [`Class::Deleted`] while a tombstone
/// exists. Scope: [`crate::Scope::run`].
pub fn lookup(
    view: &View,
    trigger: &TriggerId,
    stated: &StatedRequest,
) -> Result<Option<Earlier>, Rejection> {
    lookup_labeled(view, trigger, stated, &Labels::default())
}

/// Like [`lookup`], for a request with labels.
pub fn lookup_labeled(
    view: &View,
    trigger: &TriggerId,
    stated: &StatedRequest,
    labels: &Labels,
) -> Result<Option<Earlier>, Rejection> {
    if let Some(run) = view.get(&RunKey::new(trigger))? {
        let first = First { stated: &run.stated, at_ms: run.accepted_at_ms, by: &run.accepted_by };
        same_request(trigger, &first, stated, run.labels() == *labels.as_map())?;
        return Ok(Some(Admitted { job: run.job.clone(), program: Some(run.program.clone()), new: false }));
    }
    let Some(token) = view.get(&RunTokenKey::new(trigger))? else { return Ok(None) };
    if token.end == TokenEnd::Deleted {
        return Err(Rejection::new(
            Class::Deleted,
            format!(
                "run {trigger} was deleted at {}: a new run needs another triggerId",
                rfc3339(token.ended_at_ms)
            ),
        ));
    }
    let first_request = first_request(&token, stated);
    let first = First { stated: &first_request, at_ms: token.accepted_at_ms, by: &token.accepted_by };
    // Unknown labels match, because an equal retry must succeed (P3).
    same_request(trigger, &first, stated, token.labels().is_none_or(|first| first == *labels.as_map()))?;
    Ok(Some(Admitted { job: token.job.clone(), program: None, new: false }))
}

/// The first request that used a trigger id.
struct First<'a> {
    stated: &'a StatedRequest,
    at_ms: u64,
    by: &'a str,
}

impl First<'_> {
    /// Describes which dispatcher admitted the request, and when. Empty for records of older writers.
    fn describe_admission(&self) -> String {
        if self.by.is_empty() {
            return String::new();
        }
        format!(" that {} admitted at {}", self.by, rfc3339(self.at_ms))
    }
}

fn same_request(
    trigger: &TriggerId,
    first: &First<'_>,
    second: &StatedRequest,
    same_labels: bool,
) -> Result<(), Rejection> {
    let mut differing = differing_fields(first.stated, second);
    differing.extend((!same_labels).then_some("labels"));
    if differing.is_empty() {
        return Ok(());
    }
    Err(Rejection::new(
        Class::Different,
        format!(
            "triggerId {trigger} was used for a different request{}; these fields differ: {}",
            first.describe_admission(),
            differing.join(", ")
        ),
    ))
}

/// Admits the run. Scope: [`crate::Scope::run`], the job, the nodes and the key of every package of the spec.
pub fn admit(view: &View, request: &Admit) -> Result<Plan<Admitted>, Rejection> {
    admit_requiring(view, request, &Capabilities::default())
}

/// Like [`admit`], for a job that requires capabilities beyond those of its packages and its configuration.
pub fn admit_requiring(
    view: &View,
    request: &Admit,
    required: &Capabilities,
) -> Result<Plan<Admitted>, Rejection> {
    admit_as(view, request, required, &Actor::ANONYMOUS)
}

/// Like [`admit_requiring`], on behalf of a user. The run and the job record their creator, and the trigger id of
/// another user's run is rejected.
pub fn admit_as(
    view: &View,
    request: &Admit,
    required: &Capabilities,
    actor: &Actor,
) -> Result<Plan<Admitted>, Rejection> {
    admit_labeled(view, request, required, actor, &Labels::default())
}

/// Like [`admit_as`], for a request with labels.
pub fn admit_labeled(
    view: &View,
    request: &Admit,
    required: &Capabilities,
    actor: &Actor,
    labels: &Labels,
) -> Result<Plan<Admitted>, Rejection> {
    actor.check_run(view, &request.trigger)?;
    if let Some(earlier) = lookup_labeled(view, &request.trigger, &request.stated, labels)? {
        return Ok(Plan::already(earlier));
    }
    let job_key = JobKey::new(&request.job);
    if let Some(job) = view.get(&job_key)? {
        return Err(Rejection::new(
            Class::JobIdInUse,
            format!("job id {} is in use by run {}", request.job, job.trigger),
        ));
    }
    if !nodes::is_alive(view, &request.dispatcher)? {
        return Err(Rejection::fenced(format!(
            "node {}: its registration has expired or was replaced",
            request.dispatcher.node
        )));
    }
    let (run_key, owner_key) = (RunKey::new(&request.trigger), RunOwnerKey::new(&request.trigger));
    // The injected bug relies on the lookup above, and omits the precondition that the trigger id is new.
    let checks_trigger = !active(Control::TriggerOutsideTxn);
    let steps = Steps::new()
        .when(checks_trigger, |steps| steps.absent(&run_key).absent(&RunTokenKey::new(&request.trigger)))
        .absent(&job_key)
        .stands(&NodeKey::new(&request.dispatcher.node), request.dispatcher.incarnation);
    let steps = pin_packages(view, steps, request)?;
    let mut extra = actor.stamp();
    labels.add_to(&mut extra);
    let mut job = Job { extra: extra.clone(), ..new_job(request) };
    if leaves_parallelism_to_flink(request) {
        job.use_flinks_parallelism();
    }
    job.set_accepted_by(&request.dispatcher.node);
    job.require(required.clone());
    job.require(package_requirements(view, &job)?);
    let owner = RunOwner {
        node: request.dispatcher.node.clone(),
        incarnation: request.dispatcher.incarnation,
        extra: Default::default(),
    };
    let outcome =
        Admitted { job: request.job.clone(), program: Some(request.spec.program.clone()), new: true };
    Ok(steps
        .put_new_run(&request.trigger, &Run { extra, ..new_run(request) })
        .put_job(&request.job, None, &job)
        .put_leased(&owner_key, &owner, request.lease)
        .answer(outcome))
}

/// True for a job on Flink whose parallelism neither the request nor the dispatcher's `parallelism.default` sets.
fn leaves_parallelism_to_flink(Admit { stated, spec, .. }: &Admit) -> bool {
    let is_stated = stated.parallelism.is_some() || spec.configuration.contains_key("parallelism.default");
    !spec.engine.is_process() && !is_stated && spec.parallelism == 1
}

/// Requires that every package is READY, and pins it for the job.
fn pin_packages(view: &View, mut steps: Steps, request: &Admit) -> Result<Steps, Rejection> {
    let packages: BTreeMap<_, _> = std::iter::once(&request.spec.program)
        .chain(&request.spec.class_path)
        .map(|package| (package.unit.clone(), package))
        .collect();
    if packages.len() > MAX_PACKAGES {
        return Err(Rejection::bad_request(format!("a job can have at most {MAX_PACKAGES} packages")));
    }
    for package in packages.into_values() {
        let pin = Pin { op: package.op.clone(), trigger: request.trigger.clone(), extra: Default::default() };
        steps = guard_ready(view, steps, package)?.put(&PinKey::new(&package.unit, &request.job), &pin);
    }
    Ok(steps)
}

fn package_requirements(view: &View, job: &Job) -> Result<Capabilities, Rejection> {
    let mut required = Capabilities::default();
    for package in job.packages() {
        if let Some(unit) = view.get(&UnitKey::new(&package.unit))? {
            required.merge(unit.requirements());
        }
    }
    Ok(required)
}

fn new_run(request: &Admit) -> Run {
    Run {
        stated: request.stated.clone(),
        program: request.spec.program.clone(),
        class_path: request.spec.class_path.clone(),
        job: request.job.clone(),
        phase: Phase::Accepted,
        result: None,
        attempts: 0,
        waiting: None,
        hidden: request.hidden,
        accepted_at_ms: request.now_ms,
        accepted_by: request.dispatcher.node.clone(),
        completed_at_ms: None,
        extra: Default::default(),
    }
}

fn new_job(request: &Admit) -> Job {
    Job {
        spec: request.spec.clone(),
        trigger: request.trigger.clone(),
        state: JobState::Initializing,
        attempt: 0,
        attempts: Vec::new(),
        placed: None,
        waiting: None,
        created_at_ms: None,
        exit: None,
        released_epoch: None,
        failures: 0,
        unfit: Vec::new(),
        pause_ms: None,
        last_failure: None,
        admitted_at_ms: request.now_ms,
        ended_at_ms: None,
        extra: Default::default(),
    }
}
