//! Defines `/job/<jobId>`, `/job-owner/<jobId>` and `/job-cancel/<jobId>`: a job, its owner and its cancel request.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::failed_on::FailedOn;
use super::fence::Fence;
use super::log::Log;
use super::resources::Usage;
use super::restart::{OnLostStore, RestartStrategy};
use super::wait_reason::{self, WaitReason};
use crate::names::TriggerId;
use crate::record::owned::{Ownership, impl_owned};
use crate::record::{
    Capabilities, JobKind, JobScaling, Membership, NodeRef, PackageRef, Problem, RestoreMode, RunCode,
    RunOptions, Snapshots, StateCheck, StatePolicy, Tracking,
};
use crate::stored::{Extensible, UnknownFields, is_default};

/// A job's state, with Flink's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum JobState {
    /// The job is admitted, but main() has not yet created it.
    Initializing,
    /// The job is created and running.
    Running,
    /// The job is waiting for its next attempt, or Flink is restarting it.
    Restarting,
    /// The owner is stopping the job.
    Cancelling,
    /// The job ended successfully.
    Finished,
    /// The job ended with a failure.
    Failed,
    /// The job ended because of a cancel request.
    Canceled,
}

impl JobState {
    /// True if the job has ended, so that its state can no longer change.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Finished | Self::Failed | Self::Canceled)
    }
    /// Returns Flink's name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Initializing => "INITIALIZING",
            Self::Running => "RUNNING",
            Self::Restarting => "RESTARTING",
            Self::Cancelling => "CANCELLING",
            Self::Finished => "FINISHED",
            Self::Failed => "FAILED",
            Self::Canceled => "CANCELED",
        }
    }
}

/// The engine that executes a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// A separate process on the owner's node.
    #[default]
    Process,
    /// A Flink cluster. The owner submits the job there and monitors it.
    Flink,
}

impl Engine {
    /// Returns the name used in configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Flink => "flink",
        }
    }
    /// True for the default engine, which records omit.
    pub fn is_process(&self) -> bool {
        *self == Self::Process
    }
}

/// The specification of a job, fixed at admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The engine that executes the job.
    #[serde(default, skip_serializing_if = "Engine::is_process")]
    pub engine: Engine,
    /// The name in listings: the entry class, or the JAR's file name.
    pub name: String,
    /// The package that holds the JAR. Without a JAR, it is the first package of the class path.
    pub program: PackageRef,
    /// The JAR's path in that package. It is empty if the entry class is in one of the packages on the class path.
    pub jar_file: String,
    /// The packages on the class path, and then those of the option `files`, so that every release pins both.
    #[serde(default)]
    pub class_path: Vec<PackageRef>,
    /// The class whose main() is run. `None` selects the one in the JAR's manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry_class: Option<String>,
    /// The arguments of main().
    #[serde(default)]
    pub args: Vec<String>,
    /// The parallelism. Under engine `process`, the job takes this many slots.
    pub parallelism: u32,
    /// Savepoint to start from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savepoint_path: Option<String>,
    /// Whether the job takes ownership of the savepoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_mode: Option<RestoreMode>,
    /// Whether savepoint state that cannot be mapped to the job is skipped.
    #[serde(default)]
    pub allow_non_restored_state: bool,
    /// Configuration of this job.
    #[serde(default)]
    pub configuration: BTreeMap<String, String>,
    /// What happens when the job's node is lost or main() fails.
    #[serde(default)]
    pub restart: RestartStrategy,
    /// What happens to the job while its node cannot reach the store.
    #[serde(default)]
    pub on_lost_store: OnLostStore,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// The node that should claim a job. Placement is a hint: only the claim makes a node the owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    /// The node's name.
    pub node: String,
    /// The node's incarnation.
    pub incarnation: Revision,
    /// When the job was placed.
    #[serde(default)]
    pub at_ms: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// One start of main().
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attempt {
    /// The attempt number, starting at 1.
    pub number: u32,
    /// The node that owned the job during this attempt.
    pub owner: NodeRef,
    /// The owner's epoch.
    pub epoch: Revision,
    /// When the attempt was started.
    pub started_at_ms: u64,
    /// True if main() is known not to have started: the job guard failed to start, the job was released first, or the
    /// Flink cluster already had the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_started: bool,
    /// The JobManager process that the job was to be submitted to, identified by a name that is random for each start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_manager: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl JobSpec {
    /// Flink's key for the scheduler.
    pub(crate) const SCHEDULER: &str = "jobmanager.scheduler";

    /// False if the job runs a class of one of its packages, and so has no JAR of its own.
    pub fn has_jar(&self) -> bool {
        !self.jar_file.is_empty()
    }

    /// Returns the package that holds the job's own JAR, if it has one.
    pub fn jar_package(&self) -> Option<&PackageRef> {
        self.has_jar().then_some(&self.program)
    }

    /// True if the configuration chooses the scheduler that rescales a job in place.
    pub fn has_adaptive_scheduler(&self) -> bool {
        self.configuration
            .get(Self::SCHEDULER)
            .is_some_and(|name| name.trim().eq_ignore_ascii_case("adaptive"))
    }

    /// Returns the slots that the job takes on its owner's node. A Flink job takes none: it uses the Flink cluster's.
    pub fn slots(&self) -> u32 {
        match self.engine {
            Engine::Process => self.parallelism,
            Engine::Flink => 0,
        }
    }
    /// True if the job may change its owner after main() has started. A move runs main() again, unless a Flink cluster
    /// has the job.
    pub fn may_move(&self) -> bool {
        self.engine == Engine::Flink || self.restart != RestartStrategy::None
    }
}

/// How a job or an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code of the process, if it exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    /// The signal that killed the process, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// A code for programs, such as `MAIN_FAILED`, `OWNER_LOST`, `CANCELED` or `UNIT_NOT_READY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// A message for users, such as the last lines of stderr.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// `/job/<jobId>`: a job's specification, state and recent attempts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// `migrations::stored_job` implements the traits on top of the derived functions.
#[serde(remote = "Self")]
pub struct Job {
    /// The specification, fixed at admission.
    pub spec: JobSpec,
    /// The run that admitted the job.
    pub trigger: TriggerId,
    /// The stored state. [`crate::jobs::JobView::state`] also reflects a pending cancel request.
    pub state: JobState,
    /// The number of the current or last attempt; 0 before the first.
    #[serde(default)]
    pub attempt: u32,
    /// The most recent attempts, newest last, at most [`Job::MAX_ATTEMPTS_KEPT`].
    #[serde(default)]
    pub attempts: Vec<Attempt>,
    /// The node that should claim the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placed: Option<Placed>,
    /// The nodes that released the job without starting it since its last attempt, at most [`Job::MAX_UNFIT_KEPT`].
    /// Placement chooses them only if no other node fits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfit: Vec<NodeRef>,
    /// What the job is waiting for.
    #[serde(flatten, with = "wait_reason")]
    pub waiting: Option<WaitReason>,
    /// When main() created the job, or `None` before that. Creation makes the run succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at_ms: Option<u64>,
    /// How the job ended. Set exactly in the terminal states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
    /// The epoch of the last owner that released the job with no process left. Its successor can start without a delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released_epoch: Option<Revision>,
    /// The failures of main() that count against the restart strategy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
    /// The delay before the job is placed again, after a failure of main() or a failed launch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// The last failure of main().
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<Exit>,
    /// When the job was admitted.
    pub admitted_at_ms: u64,
    /// When the job reached a terminal state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// The options that the run was submitted with.
    #[serde(flatten, serialize_with = "RunOptions::serialize_stated")]
    pub options: RunOptions,
    /// The dispatcher that admitted the job. `None` if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_by: Option<String>,
    /// The user who triggered or backfilled the run of a schedule. The job's creator is the schedule's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_by: Option<String>,
    /// The code that was admitted. `None` if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<RunCode>,
    /// What the job's node has found wrong with it, although that did not prevent its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The capabilities that admission has found the job's program to require.
    #[serde(default, skip_serializing_if = "Capabilities::has_nothing_to_store")]
    pub(crate) requires: Capabilities,
    /// Whether main() was started for a Flink cluster and no owner has seen it return or fail.
    #[serde(rename = "main_pending", default, skip_serializing_if = "is_default")]
    pub is_main_pending: bool,
    /// True if `spec.parallelism` is only a placeholder, because Flink's `parallelism.default` applies.
    #[serde(rename = "flinks_parallelism", default, skip_serializing_if = "is_default")]
    pub(crate) uses_flinks_parallelism: bool,
    /// The events that the other fields no longer show.
    #[serde(default, skip_serializing_if = "Log::has_nothing_to_store")]
    pub(crate) history: Log,
    /// When the job's time limit ends, in Unix milliseconds, once main() has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The same in steady time, which decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) steady_deadline_ms: Option<u64>,
    /// What the kept attempts have used, by their numbers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) usage: BTreeMap<u32, Extensible<Usage>>,
    /// The checkpoints and savepoints of a job on a Flink cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshots: Box<Snapshots>,
    /// What the owner has found out about the state that the job runs on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tracking: Box<Tracking>,
    /// The settings of the job's deployment that its owner acts on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub state_policy: StatePolicy,
    /// What the owner's samples show to be wrong with the Flink job of a deployment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub problems: Vec<Problem>,
    /// The state of the rescales of a deployment's Flink job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scaling: Box<JobScaling>,
    /// The job's tie to its deployment, if it has one.
    #[serde(rename = "deployment", default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
    /// What the job runs.
    #[serde(flatten)]
    pub kind: JobKind,
    /// The directories with the state that an application starts from, which its sandbox shows read-only. Each
    /// is absolute, or relative to the state directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub readable_state: BTreeSet<String>,
    /// The name of its deployment's directory in the state directory, if that is not the deployment's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_name: Option<String>,
    /// The state with which the graph of a held application is compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_check: Option<StateCheck>,
    /// The nodes on which it, or its deployment's previous job, has just failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failed_on: FailedOn,
    /// True in an export that omits the arguments and the configuration, because its reader may not see them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inputs_withheld: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Job {}
impl_owned!(Job);

impl Job {
    /// The maximum length of [`Job::attempts`].
    pub const MAX_ATTEMPTS_KEPT: usize = 20;
    /// The maximum length of [`Job::unfit`].
    pub const MAX_UNFIT_KEPT: usize = 100;

    /// Returns a job that has just been admitted.
    pub(crate) fn new(spec: JobSpec, trigger: TriggerId, admitted_at_ms: u64) -> Self {
        Self {
            kind: JobKind::of(spec.engine),
            spec,
            trigger,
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
            admitted_at_ms,
            ended_at_ms: None,
            ownership: Ownership::default(),
            options: RunOptions::default(),
            accepted_by: None,
            started_by: None,
            code: None,
            warning: None,
            requires: Capabilities::default(),
            is_main_pending: false,
            uses_flinks_parallelism: false,
            history: Log::default(),
            deadline_ms: None,
            steady_deadline_ms: None,
            usage: BTreeMap::new(),
            snapshots: Box::default(),
            tracking: Box::default(),
            state_policy: StatePolicy::default(),
            problems: Vec::new(),
            scaling: Box::default(),
            membership: None,
            readable_state: BTreeSet::new(),
            state_name: None,
            state_check: None,
            failed_on: FailedOn::default(),
            inputs_withheld: false,
            extra: Extra::new(),
        }
    }

    /// True if main() has created the job.
    pub fn is_created(&self) -> bool {
        self.created_at_ms.is_some()
    }
    /// Returns how many times main() was started, or may have been.
    pub fn main_starts(&self) -> u32 {
        let certainly_not = self.attempts.iter().filter(|attempt| attempt.not_started).count();
        self.attempt.saturating_sub(u32::try_from(certainly_not).unwrap_or(u32::MAX))
    }
    /// Returns how many of the latest attempts in a row did not start main().
    pub fn false_starts(&self) -> usize {
        self.attempts.iter().rev().take_while(|attempt| attempt.not_started).count()
    }
    /// True if main() may be started, for the first time or again.
    pub(crate) fn may_start(&self) -> bool {
        self.spec.may_move() || self.main_starts() == 0
    }
    /// True if the owner of the last attempt confirmed that it left no process behind, or if there was no attempt.
    pub fn ended_cleanly(&self) -> bool {
        self.attempts.last().is_none_or(|last| self.released_epoch == Some(last.epoch))
    }
    /// Iterates over the job's packages, starting with the one that holds the JAR. A TaskManager has only those with
    /// files: it gets its code from its JobManager.
    pub fn packages(&self) -> impl Iterator<Item = &PackageRef> {
        let is_listed = !self.spec.has_jar() && self.spec.class_path.contains(&self.spec.program);
        let program = (!self.kind.is_task_manager() && !is_listed).then_some(&self.spec.program);
        program.into_iter().chain(&self.spec.class_path)
    }

    /// Returns the packages on the class path.
    pub fn libraries(&self) -> &[PackageRef] {
        self.libraries_and_files().0
    }

    /// Returns the packages whose files are in the working directory.
    pub fn file_packages(&self) -> &[PackageRef] {
        self.libraries_and_files().1
    }

    /// The stored list does not mark where the files begin. It ends with one package for each item of the option `files`.
    fn libraries_and_files(&self) -> (&[PackageRef], &[PackageRef]) {
        let all = &self.spec.class_path;
        all.split_at(all.len().saturating_sub(self.options.files.len()))
    }
}

/// `/job-owner/<jobId>`: the node that owns the job, attached to that node's lease. The key's create revision is the
/// epoch, `JOB_EPOCH`.
///
/// A key with a fence has no lease, and is deleted when its job is evicted: see `fencing`.
///
/// With `on-lost-store: keep`, the key has no lease once main() has started. Only a process on the same work directory
/// knows what still runs, so only it ends or releases the job. A forced cancel is the exception.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOwner {
    /// The node's name.
    pub node: String,
    /// The node's incarnation.
    pub incarnation: Revision,
    /// The slots that the job takes, copied here so that other claims on the node need not read the job.
    #[serde(default)]
    pub slots: u32,
    /// The id of the node's work directory ([`crate::record::Node::work_dir`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_dir: Option<String>,
    /// The memory that the job takes, copied like its slots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory_bytes: u64,
    /// The thousandths of a CPU that the job takes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpu_millis: u64,
    /// The terms on which the attempt outlives the lease, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for JobOwner {}

/// `/job-cancel/<jobId>`: a pending cancel request, which tells the job's owner to stop it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelIntent {
    /// The reason, which becomes the text of the job's [`Exit`].
    pub reason: String,
    /// When the cancellation was requested.
    #[serde(default)]
    pub at_ms: u64,
    /// True if the cancellation must not wait for a node that is unreachable, now or later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for CancelIntent {}
