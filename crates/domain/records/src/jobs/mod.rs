//! Plans the life cycle of jobs: placing, claiming, starting and ending. A job's record has one writer at a time:
//!
//! * While `/job-owner/<job>` exists, only the owner writes the record. The precondition is that key's create revision,
//!   the **epoch**. The key is attached to the node's lease or has a fence (see `fencing`), so a dead node's epoch ends
//!   with the lease.
//! * While the owner key is absent, dispatchers write, with that absence as the precondition. The [`Scheduler`] places
//!   the job, or ends it if it was cancelled or may not start again.
//! * With `on-lost-store: keep`, the owner key has no lease once main() has started. The job is then neither placed nor
//!   claimed while its attempt may still be running.
//! * Other processes write only a cancel request, `/job-cancel/<job>`. A dispatcher may also add a savepoint request or
//!   a deployment to the record, with its revision as the precondition.
//!
//! ```text
//! INITIALIZING -claim, start_attempt, created-> RUNNING -ended-> FINISHED | FAILED | CANCELED
//!      ^  owner lost before created     |  owner lost, or main() failed and its strategy has a restart left
//!      +--------------------------------+--> RESTARTING -> (next attempt) RUNNING
//! ```
//! The transaction that ends a job also deletes its pins, its owner key and its cancel request.

mod cancel;
mod causes;
mod claim;
mod continuity;
mod drive;
mod flink;
mod guard_release;
mod id_prefix;
mod keep;
mod killed;
mod list;
mod lost_package;
mod orphan;
mod owner;
mod placement;
mod restart;
mod restart_settings;
pub(crate) mod sibling;
mod slots;
mod snapshots;
mod start;
pub(crate) mod task_manager;
mod terminal;
mod tracking;
mod verify;
mod wait_reason;

pub use cancel::{Cancel, CancelResponse, KILLED_BY_ADMIN, request_cancel};
pub(crate) use cancel::{cancel_live, store_cancel_request};
pub(crate) use causes::MissingSnapshot;
pub use claim::{claim, is_claimable};
pub use continuity::{Continuation, NEWEST_STATE, Restart, continuation};
pub use drive::{Drive, Driven, Step, drive, ownerless};
pub use flink::report_problems;
pub use flink::{main_ended, report_health_at};
pub use guard_release::{GUARD_RELEASE_VARIABLES, is_guard_too_old};
pub use id_prefix::JobIdPrefix;
pub use keep::{ON_LOST_STORE, cancel_by_force, is_kept, lost_host, on_lost_store, resume};
pub use killed::may_restart_unstarted;
pub(crate) use list::readable_job;
pub use list::{JobView, job, jobs, jobs_among};
pub use orphan::Orphan;
pub use owner::{
    Release, adopt, cancelling, created, ended, release_job, say_waiting_at, start_attempt, submit, warn,
};
pub(crate) use owner::{owned, update};
pub use placement::{CLAIM_WITHIN, Planned, Round, STATUS_DELAY, STEP_IN_AFTER, Scheduled, Scheduler};
pub use restart::{AfterFailure, MainFailed, main_failed};
pub use restart_settings::{STRATEGY_TYPE, check_restart_keys, restart_strategy};
pub use slots::{NodeLoad, NodeSlots, count_load, count_slots};
pub use snapshots::{TakeSavepoint, request_savepoint};
pub use start::start_with_uses;
pub use terminal::{Ending, time_limit_exit};
pub use tracking::{Checkpointing, Observed, Report, Restored, observe};

pub use crate::launch::LaunchSettings;
pub(crate) use placement::{
    Unplaceable, default_flink_lines, owned_jobs, task_manager_capacity, why_unplaceable,
};
pub(crate) use snapshots::{check_path, check_request_id, send};
pub(crate) use terminal::terminate;
pub(crate) use tracking::NO_CHANGELOG;
