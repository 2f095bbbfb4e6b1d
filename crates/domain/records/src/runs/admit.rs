//! Admits a run: one transaction creates the run and its job, unless the trigger id is in use (see [`super::deduplicate`]).

use std::collections::BTreeMap;

use super::code::identify;
use super::deduplicate::{find_admitted, require_unused};
use super::submission::{Admission, Admitted, Submission};
use crate::keys::{JobKey, NodeKey, PinKey, RunOwnerKey};
use crate::packages::{guard_ready, resembles_deployment};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Application, Hold, Job, JobKind, Phase, Pin, Run, RunOwner};
use crate::rejection::{Class, Rejection};
use crate::view::View;
use crate::{applications, nodes, secrets};

/// The maximum number of packages per job, including its JAR. It keeps admission within a transaction's operation limit.
pub const MAX_PACKAGES: usize = 32;

/// Fails if a run has too many different packages besides its JAR.
pub fn check_package_count(count: usize) -> Result<(), Rejection> {
    if count < MAX_PACKAGES {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "a run can have at most {} packages besides its JAR: list a directory in place of its files",
        MAX_PACKAGES - 1
    )))
}

/// Admits the run. Scope: [`crate::Scope::run`], the job, the nodes and the key of every package of the spec.
pub fn admit_run(view: &View, request: &Admission) -> Result<Plan<Admitted>, Rejection> {
    if let Some(earlier) = find_admitted(view, &request.submission)? {
        return Ok(Plan::already(earlier));
    }
    let job_key = JobKey::new(&request.job);
    if let Some(job) = view.get(&job_key)? {
        return Err(Rejection::new(
            Class::JobIdInUse,
            format!("job id {} is in use by run {}", request.job, job.trigger),
        ));
    }
    nodes::check_alive(view, &request.dispatcher)?;

    // The compares. The trigger id must be unused.
    let mut txn = require_unused(TxnBuilder::new(), &request.submission.trigger);
    // The job id must be unused, and the dispatcher must still have the session in which it will own the run.
    let dispatcher = &request.dispatcher;
    txn = txn.if_absent(&job_key).if_created_at(&NodeKey::new(&dispatcher.node), dispatcher.incarnation);

    // What the job needs until it ends: its packages, and the right to its secrets.
    txn = pin_packages(view, txn, request)?;
    let options = request.submission.options.clone().validated()?;
    let secret_names = options.secret_names(&request.spec.configuration);
    let rights_of = request.managed.rights_of.as_deref().or(secrets::restriction(&request.submission.actor));
    txn = secrets::grant(txn, &request.job, secret_names, rights_of);

    // The run, its job, and its owner. The owner's key expires with the dispatcher's lease, and another one then adopts the run.
    let job = new_job(view, request)?;
    let run = new_run(request, &job);
    let owner = RunOwner {
        node: dispatcher.node.clone(),
        incarnation: dispatcher.incarnation,
        extra: Default::default(),
    };
    let admitted = Admitted {
        job: request.job.clone(),
        program: Some(request.spec.program.clone()),
        code: job.code.clone(),
        new: true,
    };
    Ok(txn
        .put_new_run(&request.submission.trigger, &run)
        .put_job(&request.job, None, &job)
        .put_leased(&RunOwnerKey::new(&request.submission.trigger), &owner, request.lease)
        .returning(admitted))
}

/// Returns the job that [`admit_run`] creates. Scope: the key of every package of the spec.
pub(crate) fn new_job(view: &View, request: &Admission) -> Result<Job, Rejection> {
    let options = request.submission.options.clone().validated()?;
    let mut job = Job::new(request.spec.clone(), request.submission.trigger.clone(), request.now_ms);
    job.ownership = request.submission.actor.stamp();
    job.uses_flinks_parallelism = leaves_parallelism_to_flink(request);
    if options.is_application() {
        let size = applications::size(&request.spec.configuration, request.spec.parallelism, &options)?;
        // The adaptive scheduler starts with the slots that there are.
        let needs_more =
            request.managed.graph_slots > request.spec.parallelism && !request.spec.has_adaptive_scheduler();
        let graph_slots = if needs_more { request.managed.graph_slots } else { 0 };
        // Even if the autoscaler has shrunk the job, start with at least the requested parallelism, because a changed program
        // may need it. The job's owner later releases the slots that stay empty.
        let scaled = Some(request.managed.scaling.status.slots).filter(|slots| *slots > 0);
        let slots = scaled.map_or(graph_slots, |slots| slots.max(request.spec.parallelism));
        let hold = request.managed.is_held.then_some(Hold::Starting);
        let application = Box::new(Application { slots, graph_slots, hold, ..size });
        job.kind = if request.managed.is_check {
            JobKind::Check(application)
        } else {
            JobKind::Application(application)
        };
        job.state_check = request.managed.state_check.clone();

        job.readable_state = request.readable_state.clone();
        job.state_name = request.managed.state_name.clone();
        job.spec.restart = applications::JOB_MANAGER_RESTARTS;
    }
    job.accepted_by = Some(request.dispatcher.node.clone());
    job.started_by = request.started_by.clone();
    job.code = Some(identify(view, &request.submission.stated, &request.spec, request.jar_name.as_deref())?);
    job.membership = request.managed.membership.clone();
    job.state_policy = request.managed.state_policy.clone();
    *job.scaling = request.managed.scaling.clone();
    job.failed_on = request.managed.failed_on.clone();
    job.require(request.requires.clone());
    job.options = options;
    Ok(job)
}

/// True for a job on Flink whose parallelism neither the request nor the dispatcher's `parallelism.default` sets.
fn leaves_parallelism_to_flink(Admission { submission, spec, .. }: &Admission) -> bool {
    let Submission { stated, options, .. } = submission;
    let is_stated = stated.parallelism.is_some() || spec.configuration.contains_key("parallelism.default");
    !spec.engine.is_process() && !options.is_application() && !is_stated && spec.parallelism == 1
}

/// Requires that every package is READY, and writes a pin for each: a key that makes a safe removal wait for this job.
fn pin_packages(view: &View, mut txn: TxnBuilder, request: &Admission) -> Result<TxnBuilder, Rejection> {
    let packages: BTreeMap<_, _> = std::iter::once(&request.spec.program)
        .chain(&request.spec.class_path)
        .map(|package| (package.id.clone(), package))
        .collect();
    check_package_count(packages.len() - 1)?;
    let of_job = resembles_deployment(&request.job);
    for package in packages.into_values() {
        let pin = Pin {
            op: package.op.clone(),
            trigger: request.submission.trigger.clone(),
            of_job,
            extra: Default::default(),
        };
        txn = match &request.managed.pin_holder {
            // That pin holds the package, also if its safe removal has begun.
            Some(holder) => txn.if_unchanged_since(view, &PinKey::new(&package.id, holder)),
            None => guard_ready(view, txn, package)?,
        };
        txn = txn.put(&PinKey::new(&package.id, &request.job), &pin);
    }
    Ok(txn)
}

fn new_run(request: &Admission, job: &Job) -> Run {
    Run {
        stated: request.submission.stated.clone(),
        program: request.spec.program.clone(),
        class_path: request.spec.class_path.clone(),
        job: request.job.clone(),
        phase: Phase::Accepted,
        result: None,
        attempts: 0,
        waiting: None,
        hidden: request.submission.hidden,
        accepted_at_ms: request.now_ms,
        accepted_by: request.dispatcher.node.clone(),
        completed_at_ms: None,
        ownership: job.ownership.clone(),
        options: job.options.clone(),
        started_by: job.started_by.clone(),
        code: job.code.clone(),
        is_held: false,
        inputs_withheld: false,
        extra: Default::default(),
    }
}
