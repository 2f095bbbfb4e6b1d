//! Defines the record that is stored under each kind of key.
//!
//! Timestamps are wall-clock Unix milliseconds. A token's expiry, a job's time limit and a deployment's delays depend
//! on them; retention and liveness depend on leases.

mod application;
mod capability;
mod copy;
mod deployment;
pub(crate) mod fields;
mod flink;
mod history;
mod job;
mod labels;
mod launch_key;
mod manifest;
mod misc;
mod node;
mod node_security;
mod node_seen;
mod options;
mod placement_hold;
mod quantity;
mod quota;
mod resources;
mod restart;
mod run;
mod schedule;
mod secret;
mod snapshots;
mod token;
mod unit;
mod wait_text;

pub use application::{Application, FlinkApplication, Mode, TaskManager};
pub use capability::{Capabilities, Capability};
pub use copy::{Copy, CopyState, Use};
pub(crate) use deployment::{Activity, CurrentJob, SavedState};
pub use deployment::{
    Deployment, DeploymentPolicy, DeploymentSavepoint, Generation, Membership, RunTemplate, StartFrom,
    UpgradeMode, Verdict,
};
pub use flink::{FlinkJob, FlinkLeader, FlinkOperation};
pub use history::{OutputTail, Repeat, Repeats, StreamTail};
pub use job::{Attempt, CancelIntent, Engine, Exit, Job, JobOwner, JobSpec, JobState, Placed};
pub use labels::Labels;
pub use launch_key::ENV_PREFIX;
pub(crate) use launch_key::LaunchKey;
pub use manifest::{Manifest, ManifestFile};
pub use misc::{Frozen, IndexEntry, Jar, NameHolder, Pin, Req, ReqOutcome};
pub use node::{Node, NodeDrain, NodeRef, Role};
pub use node_security::SecurityStatus;
pub use node_seen::NodeSeen;
pub use options::RunOptions;
pub use quantity::{Cpus, Memory, TimeLimit};
pub use quota::{Caps, Quota};
pub use resources::{Enforcement, Offer, Resources, Usage};
pub use restart::{Backoff, OnLostStore, Restart, RestartStrategy};
pub use run::{
    FailureCause, PackageRef, Phase, RestoreMode, Run, RunOwner, RunResult, RunToken, StatedRequest, TokenEnd,
};
pub(crate) use schedule::{Backfill, ManualRun, SCHEDULE_VARIABLES};
pub use schedule::{
    Overlap, RunOrigin, Schedule, ScheduleEntry, ScheduleOutcome, SchedulePolicy, SkipReason,
};
pub use secret::{Encrypted, SealedSecrets, Secret, SecretGrant, secret_reference};
pub(crate) use snapshots::keep_last;
pub use snapshots::{SnapshotAction, SnapshotRequest, Snapshots, StateSnapshot};
pub use token::{Token, UserRole};
pub use unit::{Policy, Unit, UnitOrigin, UnitState};
pub use wait_text::display_wait_reason;
