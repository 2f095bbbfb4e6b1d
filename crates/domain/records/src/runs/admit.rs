//! Admits a run: one transaction creates the run and its job.
//!
//! If two dispatchers race with the same trigger id, exactly one transaction finds the keys absent. The other
//! dispatcher reads the winner's records and returns the same response.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Extra;
use kv_types::LeaseId;
use kv_types::controls::{Control, active};

use super::code::identify;
use super::hold::first_request;
use super::request::differing_fields;
use crate::keys::{JobKey, NodeKey, PinKey, RunKey, RunOwnerKey, RunTokenKey};
use crate::names::{JobId, TriggerId};
use crate::ownership::Actor;
use crate::packages::{are_same_packages, guard_ready, resembles_deployment};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Application, Capabilities, FailedOn, Hold, Job, JobScaling, JobSpec, Membership, NodeRef, PackageRef,
    Phase, Pin, Run, RunCode, RunOptions, RunOwner, StateCheck, StatePolicy, StatedRequest, TokenEnd,
};
use crate::rejection::{Class, Rejection};
use crate::time::rfc3339;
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

/// A request to create a run and its job.
#[derive(Debug, Clone)]
pub struct Admission {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The request as the client sent it.
    pub stated: StatedRequest,
    /// The submitter's options. Defaults to none.
    pub options: RunOptions,
    /// The submitter, whom the run and the job record as their creator. Defaults to [`Actor::ANONYMOUS`].
    pub actor: Actor,
    /// The user who triggered or backfilled a schedule's run. Rights and ownership stay those of `actor`. Defaults to none.
    pub started_by: Option<String>,
    /// The capabilities that the job requires beyond those of its configuration. Defaults to none.
    pub requires: Capabilities,
    /// The job's id: the request's, or 128 random bits.
    pub job: JobId,
    /// The job's specification, with every default and `latest` resolved.
    pub spec: JobSpec,
    /// The name of the submitted JAR or script, for display only. Defaults to none.
    pub jar_name: Option<String>,
    /// The dispatcher that will own the run.
    pub dispatcher: NodeRef,
    /// That dispatcher's lease.
    pub lease: LeaseId,
    /// True for the internal run behind a synchronous request. Defaults to false.
    pub hidden: bool,
    /// The wall-clock time, for display only. Defaults to 0.
    pub now_ms: u64,
    /// The value of [`Job::readable_state`], which the caller has authorized. Defaults to none.
    pub readable_state: BTreeSet<String>,
    /// The value of [`Job::state_name`].
    pub(crate) state_name: Option<String>,
    /// The owner of the run's deployment or schedule. The job may use that owner's secrets in place of the actor's.
    pub(crate) rights_of: Option<String>,
    /// The deployment that the job belongs to.
    pub(crate) membership: Option<Membership>,
    /// The deployment's settings for the job's state, which the job's owner applies.
    pub(crate) state_policy: StatePolicy,
    /// The id under which a deployment or a schedule has pinned the packages.
    pub(crate) pin_holder: Option<JobId>,
    /// True for an application whose processes start while its deployment's previous job runs.
    pub(crate) is_held: bool,
    /// True if the application starts only to be checked, and must not run its job.
    pub(crate) is_check: bool,
    /// The value of [`Job::state_check`].
    pub(crate) state_check: Option<StateCheck>,
    /// The slots of the job's graph, if an earlier main() has shown them, or 0.
    pub(crate) graph_slots: u32,
    /// The parallelism to which the deployment has scaled the job's operators.
    pub(crate) scaling: JobScaling,
    /// The nodes on which the deployment's jobs have just failed.
    pub(crate) failed_on: FailedOn,
}

impl Admission {
    /// Creates a request with the defaults.
    pub fn new(
        trigger: TriggerId,
        stated: StatedRequest,
        job: JobId,
        spec: JobSpec,
        dispatcher: NodeRef,
        lease: LeaseId,
    ) -> Self {
        let (options, actor, requires) = (RunOptions::default(), Actor::ANONYMOUS, Capabilities::default());
        Self {
            trigger,
            stated,
            options,
            actor,
            started_by: None,
            requires,
            job,
            spec,
            jar_name: None,
            dispatcher,
            lease,
            hidden: false,
            now_ms: 0,
            readable_state: BTreeSet::new(),
            state_name: None,
            rights_of: None,
            membership: None,
            state_policy: StatePolicy::default(),
            pin_holder: None,
            is_held: false,
            is_check: false,
            state_check: None,
            graph_slots: 0,
            scaling: JobScaling::default(),
            failed_on: FailedOn::default(),
        }
    }
}

/// The part of an [`Admission`] that decides whether it repeats an earlier one.
#[derive(Debug, Clone, Copy)]
pub struct Lookup<'a> {
    /// The run's trigger id.
    pub trigger: &'a TriggerId,
    /// The request as the client sent it.
    pub stated: &'a StatedRequest,
    /// The submitter's options, after [`RunOptions::validated`].
    pub options: &'a RunOptions,
    /// The submitter.
    pub actor: &'a Actor,
}

/// The result of an admission. An equal retry gets the same job and program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// The run's job id.
    pub job: JobId,
    /// The package that holds the admitted JAR, or `None` if the run has expired and only its idempotency
    /// record ([`crate::record::RunToken`]) is left. If the caller uploaded a different private package for this
    /// request, it lost the race and removes that package.
    pub program: Option<PackageRef>,
    /// The run's code, or `None` if the run has expired or an earlier release admitted it.
    pub code: Option<RunCode>,
    /// True if this transaction created the run.
    pub new: bool,
}

/// Looks up an earlier request with this trigger id, and returns `None` if the run can be admitted. Fails with
/// [`Class::Different`], naming the fields, if the requests differ, and with [`Class::Deleted`] while a tombstone
/// exists. Another user's trigger id fails as in [`Actor::check_run`]. Scope: [`crate::Scope::run`].
pub fn find_admitted(view: &View, request: Lookup<'_>) -> Result<Option<Admitted>, Rejection> {
    let Lookup { trigger, stated, options, actor } = request;
    // Ownership comes first: the comparison would confirm guesses about another user's arguments.
    actor.check_run(view, trigger)?;
    if let Some(run) = view.get(&RunKey::new(trigger))? {
        let first = First { stated: &run.stated, at_ms: run.accepted_at_ms, by: &run.accepted_by };
        same_request(trigger, &first, stated, differing_options(&run.options(), options))?;
        return Ok(Some(Admitted {
            job: run.job.clone(),
            program: Some(run.program.clone()),
            code: run.code(),
            new: false,
        }));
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
    // An option that the token's writer did not record matches, because an equal retry must succeed.
    let mut differing = differing_options(&token.options(), options);
    differing.retain(|name, _| token.extra.contains_key(name));
    same_request(trigger, &first, stated, differing)?;
    Ok(Some(Admitted { job: token.job.clone(), program: None, code: None, new: false }))
}

fn differing_options(first: &RunOptions, second: &RunOptions) -> Extra {
    let mut differing = second.differing(first);
    if are_same_packages(&first.files, &second.files) {
        differing.remove("files");
    }
    differing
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
    differing_options: Extra,
) -> Result<(), Rejection> {
    let mut differing: Vec<&str> = differing_fields(first.stated, second);
    differing.extend(differing_options.keys().map(String::as_str));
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
pub fn admit_run(view: &View, request: &Admission) -> Result<Plan<Admitted>, Rejection> {
    let options = request.options.clone().validated()?;
    let lookup = Lookup {
        trigger: &request.trigger,
        stated: &request.stated,
        options: &options,
        actor: &request.actor,
    };
    if let Some(earlier) = find_admitted(view, lookup)? {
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

    // The compares. The trigger id must have neither a run nor a token, the record that outlives a run to reject late
    // retries. A mutation test omits these two, to show that the simulator then finds two jobs for one id.
    let mut txn = TxnBuilder::new();
    if !active(Control::TriggerOutsideTxn) {
        txn = txn.if_absent(&RunKey::new(&request.trigger)).if_absent(&RunTokenKey::new(&request.trigger));
    }
    // The job id must be unused, and the dispatcher must still have the session in which it will own the run.
    let dispatcher = &request.dispatcher;
    txn = txn.if_absent(&job_key).if_created_at(&NodeKey::new(&dispatcher.node), dispatcher.incarnation);

    // What the job needs until it ends: its packages, and the right to its secrets.
    txn = pin_packages(view, txn, request)?;
    let secret_names = options.secret_names(&request.spec.configuration);
    let rights_of = request.rights_of.as_deref().or(secrets::restriction(&request.actor));
    txn = secrets::grant(txn, &request.job, secret_names, rights_of);

    // The run, its job, and its owner. The owner's key expires with the dispatcher's lease, and another one then adopts the run.
    let mut extra = request.actor.stamp();
    extra.extend(options.stated());
    let mut run = Run { extra, ..new_run(request) };
    run.set_started_by(request.started_by.as_deref());
    let job = new_job(view, request)?;
    run.set_code(job.code());
    let owner = RunOwner {
        node: dispatcher.node.clone(),
        incarnation: dispatcher.incarnation,
        extra: Default::default(),
    };
    let admitted = Admitted {
        job: request.job.clone(),
        program: Some(request.spec.program.clone()),
        code: job.code(),
        new: true,
    };
    Ok(txn
        .put_new_run(&request.trigger, &run)
        .put_job(&request.job, None, &job)
        .put_leased(&RunOwnerKey::new(&request.trigger), &owner, request.lease)
        .returning(admitted))
}

/// Returns the job that [`admit_run`] creates. Scope: the key of every package of the spec.
pub(crate) fn new_job(view: &View, request: &Admission) -> Result<Job, Rejection> {
    let options = request.options.clone().validated()?;
    let mut job = Job::new(request.spec.clone(), request.trigger.clone(), request.now_ms);
    job.extra = request.actor.stamp();
    job.extra.extend(options.stated());
    job.set_flinks_parallelism(leaves_parallelism_to_flink(request));
    if options.is_application() {
        let size = applications::size(&request.spec.configuration, request.spec.parallelism, &options)?;
        // The adaptive scheduler starts with the slots that there are.
        let needs_more =
            request.graph_slots > request.spec.parallelism && !request.spec.has_adaptive_scheduler();
        let graph_slots = if needs_more { request.graph_slots } else { 0 };
        // Even if the autoscaler has shrunk the job, start with at least the requested parallelism, because a changed program
        // may need it. The job's owner later releases the slots that stay empty.
        let scaled = Some(request.scaling.status.slots).filter(|slots| *slots > 0);
        let slots = scaled.map_or(graph_slots, |slots| slots.max(request.spec.parallelism));
        job.set_application(Some(Application { slots, graph_slots, is_check: request.is_check, ..size }));
        job.set_state_check(request.state_check.clone());
        job.set_hold(request.is_held.then_some(Hold::Starting));
        job.set_readable_state(request.readable_state.clone());
        job.set_state_name(request.state_name.clone());
        job.spec.restart = applications::JOB_MANAGER_RESTARTS;
    }
    job.set_accepted_by(Some(&request.dispatcher.node));
    job.set_started_by(request.started_by.as_deref());
    job.set_code(Some(identify(view, &request.stated, &request.spec, request.jar_name.as_deref())?));
    job.set_membership(request.membership.clone());
    job.set_state_policy(request.state_policy.clone());
    job.set_scaling(request.scaling.clone());
    job.set_failed_on(request.failed_on.clone());
    job.require(request.requires.clone());
    Ok(job)
}

/// True for a job on Flink whose parallelism neither the request nor the dispatcher's `parallelism.default` sets.
fn leaves_parallelism_to_flink(Admission { stated, spec, options, .. }: &Admission) -> bool {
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
            trigger: request.trigger.clone(),
            of_job,
            extra: Default::default(),
        };
        txn = match &request.pin_holder {
            // That pin holds the package, also if its safe removal has begun.
            Some(holder) => txn.if_unchanged_since(view, &PinKey::new(&package.id, holder)),
            None => guard_ready(view, txn, package)?,
        };
        txn = txn.put(&PinKey::new(&package.id, &request.job), &pin);
    }
    Ok(txn)
}

fn new_run(request: &Admission) -> Run {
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
