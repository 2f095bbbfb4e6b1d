//! Defines the input and the result of a run's admission.

use std::collections::BTreeSet;

use kv_types::LeaseId;

use crate::names::{JobId, TriggerId};
use crate::ownership::Actor;
use crate::record::{
    Capabilities, FailedOn, JobScaling, JobSpec, Membership, NodeRef, PackageRef, RunCode, RunOptions,
    StateCheck, StatePolicy, StatedRequest,
};

/// What a client asks to run, before any default is applied. A retry must have the same `stated` and `options`.
#[derive(Debug, Clone)]
pub struct Submission {
    /// The run's trigger id, which is its idempotency key.
    pub trigger: TriggerId,
    /// Flink's fields of the request, as the client sent them, and the JAR's digest.
    pub stated: StatedRequest,
    /// The fields that Flink's API does not have, such as labels and resources.
    pub options: RunOptions,
    /// The submitter, whom the run and the job record as their creator.
    pub actor: Actor,
    /// True for the internal run behind Flink's synchronous route, which lists omit.
    pub hidden: bool,
}

impl Submission {
    /// Creates an anonymous submission without options.
    pub fn new(trigger: TriggerId, stated: StatedRequest) -> Self {
        Self { trigger, stated, options: RunOptions::default(), actor: Actor::ANONYMOUS, hidden: false }
    }
}

/// A submission, and what a dispatcher has decided about its run and its job.
#[derive(Debug, Clone)]
pub struct Admission {
    /// What the client asked for.
    pub submission: Submission,
    /// The job's id: the submission's, or 128 random bits.
    pub job: JobId,
    /// The job's specification, with every default and `latest` resolved.
    pub spec: JobSpec,
    /// The name of the submitted JAR or script, for display only.
    pub jar_name: Option<String>,
    /// The capabilities that the job requires beyond those of its configuration.
    pub requires: Capabilities,
    /// The directories of savepoints or checkpoints that the job may read. The caller has authorized them.
    pub readable_state: BTreeSet<String>,
    /// The user who triggered or backfilled a schedule's run. Rights and ownership stay those of the submitter.
    pub started_by: Option<String>,
    /// The dispatcher that will own the run.
    pub dispatcher: NodeRef,
    /// That dispatcher's lease.
    pub lease: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
    /// What the run's deployment or schedule adds. A client's own run has the default.
    pub managed: ManagedRun,
}

impl Admission {
    /// Creates an admission whose other fields are empty.
    pub fn new(
        submission: Submission,
        job: JobId,
        spec: JobSpec,
        dispatcher: NodeRef,
        lease: LeaseId,
    ) -> Self {
        Self {
            submission,
            job,
            spec,
            jar_name: None,
            requires: Capabilities::default(),
            readable_state: BTreeSet::new(),
            started_by: None,
            dispatcher,
            lease,
            now_ms: 0,
            managed: ManagedRun::default(),
        }
    }
}

/// The inputs of a run that only the planners of deployments and schedules can set.
#[derive(Debug, Clone, Default)]
pub struct ManagedRun {
    /// The name of the deployment's state directory, if it is not the deployment's name.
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
    /// The state that the graph of a held job is compared with.
    pub(crate) state_check: Option<StateCheck>,
    /// The slots of the job's graph, if an earlier main() has shown them, or 0.
    pub(crate) graph_slots: u32,
    /// The parallelism to which the deployment has scaled the job's operators.
    pub(crate) scaling: JobScaling,
    /// The nodes on which the deployment's jobs have just failed.
    pub(crate) failed_on: FailedOn,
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
    /// The run's code, or `None` if the run has expired or does not record it.
    pub code: Option<RunCode>,
    /// True if this transaction created the run.
    pub new: bool,
}
