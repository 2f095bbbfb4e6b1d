//! Defines the outcomes of a deployment's decisions, and their reasons. Each reason's text is derived from it here.

use std::fmt;

use kv_client::Stored;

use super::timers::Moment;
use crate::jobs::Unplaceable;
use crate::names::{JobId, PackageId};
use crate::record::{Job, SavedState, TimeLimit};
use crate::runs::{Admission, graph_too_large, missing_secret};

/// What a deployment does about its live job.
pub(super) enum JobDecision {
    Prepare(Preparation),
    Wait(Wait),
    /// Replaces the job's record with this one, which has the deployment's settings and the slots that it grants.
    Update(Box<Job>),
    /// The job is of the desired generation, and has no pending request.
    Keep(Maintenance),
    /// Makes the job the desired generation's, which differs only in its parallelism.
    Rescale,
    /// The job keeps running, because its successor could not start.
    Obstructed(Obstruction),
    /// Admits the next job, which is held back.
    StartEarly(Box<Admission>),
    /// Admits a check of the next job, which cannot start early for this reason.
    Check(Box<Admission>, LateStart),
    /// A user's run has one of the next job's ids. The next step tries the following ones.
    SkipIds,
    CancelNext(NextJobEnd),
    /// Fails the desired generation, and leaves the job running.
    FailUpgrade(GenerationFailure),
    StopWithSavepoint,
    /// Has Flink cancel the job, which loses no state that its successor needs.
    Cancel,
    /// Has the owner kill the job's processes unless they end it in time. The scheduler ends a job without an owner.
    Kill(KillReason),
    /// Withdraws the upgrade, suspension or deletion that needs the job to stop.
    GiveUp(GenerationFailure),
}

/// What a deployment does while it has no job.
pub(super) enum StartDecision {
    Prepare(Preparation),
    Wait(Wait),
    Obstructed(Obstruction),
    /// Makes the job that was started early the current one, with this state.
    Promote(JobId, Box<Stored<Job>>, SavedState),
    /// A user's run has one of the next job's ids. The next step tries the following ones.
    SkipIds,
    Admit(Box<Admission>),
    /// Takes over the job with this id, which keeps running.
    Adopt(JobId, Adoption),
}

/// How a deployment takes over a job.
pub(super) enum Adoption {
    /// Only the Flink cluster knows the job, so it gets this run.
    WithNewRun(Box<Admission>),
    OfRun(Box<Stored<Job>>),
    Impossible(GenerationFailure),
}

/// A change of only the deployment's record, after which the same step decides again.
pub(super) enum Preparation {
    /// Gives the desired generation, whose run states no version, this line of Flink.
    ResolveFlink(String),
    /// Lets the desired generation start only after the current job has stopped.
    DeclineEarlyStart(LateStart),
    /// Warns that this stalled job is not restarted, because that would lose state.
    WarnOfUnrestartable(JobId),
}

/// What is due for a job that stays.
pub(super) enum Maintenance {
    Nothing {
        until: Option<Moment>,
    },
    /// Cancels the job, after which the next one starts from its last checkpoint.
    RestartStalled {
        after: TimeLimit,
        cause: String,
    },
    DeleteSavepoint(String),
    TakeSavepoint,
}

/// Why a step writes nothing. A change of the deployment or of one of its jobs also ends each wait.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    /// The deployment is suspended, finished or blocked.
    User,
    Backoff {
        until: Moment,
    },
    /// The store was restored, and Flink has yet to show that the job still runs.
    Confirmation,
    /// An adopted job is running although its record does not say so yet.
    Adoption,
    Request {
        until: Option<Moment>,
    },
    JobEnd,
    NextJobReady {
        until: Moment,
    },
    NextJobEnd {
        until: Option<Moment>,
    },
}

impl Wait {
    pub(crate) fn until(self) -> Option<Moment> {
        match self {
            Self::User | Self::Confirmation | Self::Adoption | Self::JobEnd => None,
            Self::Backoff { until } | Self::NextJobReady { until } => Some(until),
            Self::Request { until } | Self::NextJobEnd { until } => until,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::User => "a user's request",
            Self::Backoff { .. } => "the end of the backoff",
            Self::Confirmation => "Flink's confirmation of the job after a restore",
            Self::Adoption => "a node to follow the adopted job",
            Self::Request { .. } => "the result of a request to the job",
            Self::JobEnd => "the end of the stopped job",
            Self::NextJobReady { .. } => "the next job to become ready",
            Self::NextJobEnd { .. } => "the end of a next job that is no longer to start",
        }
    }
}

/// An obstacle, and what follows from it.
pub(super) struct Obstruction {
    pub obstacle: Obstacle,
    /// Since when the deployment has had any obstacle.
    pub since_ms: u64,
    pub recheck: Moment,
    /// True if the generation has waited for its `health-timeout`, and fails.
    pub is_overdue: bool,
}

/// What keeps the desired generation from starting.
pub(super) enum Obstacle {
    PackageRemoved(PackageId),
    NoSecret(String),
    /// The owner may not use a secret or a package, for this reason.
    NoRight(String),
    /// The job's graph needs more slots than its run states, and they are not there.
    GraphSlots {
        cause: Unplaceable,
        slots: u32,
        parallelism: u32,
    },
    Placement {
        cause: Unplaceable,
        /// The job's slots, if it was scaled to more than its run states.
        scaled_slots: Option<u32>,
        /// The line of Flink that was the default when the generation first started, if nodes may lack it now.
        former_default: Option<String>,
    },
}

impl Obstacle {
    pub(crate) fn describe(&self, deployment: &str, generation: u32) -> String {
        match self {
            Self::PackageRemoved(package) => {
                format!("package {package} was removed by force: apply the deployment again")
            }
            Self::NoSecret(name) => missing_secret(name),
            Self::NoRight(reason) => reason.clone(),
            Self::GraphSlots { cause, slots, parallelism } => {
                graph_too_large(*slots, *parallelism, &cause.reason.message())
            }
            Self::Placement { cause, scaled_slots, former_default } => {
                let mut text = cause.reason.message();
                if let Some(slots) = scaled_slots {
                    text += &format!("; it is scaled to {slots} slots: see metactl deployment scale");
                }
                if let Some(line) = former_default {
                    text += &format!(
                        "; generation {generation} runs on Flink {line}, and metactl deployment restart \
                         {deployment} moves it to the default"
                    );
                }
                text
            }
        }
    }
}

/// Why a job is ended without a request to Flink.
#[derive(Clone, Copy)]
pub(super) enum KillReason {
    ForcedDeletion,
    StoreRestored,
    RequestOverdue,
    NoState,
}

impl fmt::Display for KillReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ForcedDeletion => "the deployment is deleted by force",
            Self::StoreRestored => "the store was restored",
            Self::RequestOverdue => "its JobManager has not executed a request in time",
            Self::NoState => "it has no state to save",
        })
    }
}

/// Why a job that was started early is cancelled.
#[derive(Clone, Copy)]
pub(super) enum NextJobEnd {
    NotPlaced,
    NoSlots,
    CheckNotPlaced,
    Unwanted,
}

impl fmt::Display for NextJobEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotPlaced => "the nodes cannot run it beside the current job",
            Self::NoSlots => "its graph needs more slots than are free beside the current job",
            Self::CheckNotPlaced => "no node has had the capacity for it; its generation is not checked",
            Self::Unwanted => "it is no longer to start",
        })
    }
}

/// Why the next job cannot run beside the current one.
pub(super) enum LateStart {
    FixedPort {
        key: String,
    },
    Placement(Unplaceable),
    /// Its first try was not placed.
    LostCapacity,
}

impl fmt::Display for LateStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FixedPort { key } => write!(f, "{key} opens a fixed port"),
            Self::LostCapacity => f.write_str("other jobs have taken the free capacity"),
            Self::Placement(cause) => f.write_str(&cause.reason.message()),
        }
    }
}

/// Why the desired generation fails before it has a job that may process.
pub(super) enum GenerationFailure {
    NotReady { job: JobId, timeout: TimeLimit, cause: Option<String> },
    SavepointsFailed { job: JobId, has_checkpoint: bool, error: String },
    NotAdoptable { job: JobId, cause: String },
}

impl fmt::Display for GenerationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotReady { job, timeout, cause } => {
                let cause = cause.as_deref().unwrap_or(
                    "its main() has submitted no job, or a TaskManager is missing; if main() needs the \
                     previous job to have stopped, set start-early to false",
                );
                write!(f, "job {job} was not ready within the health-timeout of {timeout}: {cause}")
            }
            Self::SavepointsFailed { job, has_checkpoint, error } => {
                let advice = if *has_checkpoint {
                    "set upgrade-mode to last-state to continue from its checkpoint"
                } else {
                    "pass --from-savepoint or --without-state to replace it anyway"
                };
                write!(f, "job {job} keeps running, because its savepoint failed ({advice}): {error}")
            }
            Self::NotAdoptable { job, cause } => write!(f, "cannot adopt job {job}: {cause}"),
        }
    }
}
