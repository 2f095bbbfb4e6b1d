//! Plans the life cycle of runs, which are idempotent by their trigger id.
//!
//! * [`find_admitted`] deduplicates a [`Submission`]: an equal retry gets the original result, and a different request with
//!   the same id is rejected.
//! * [`admit_run`] creates the run, its job, the pins and the owner key in one transaction. It requires that the ids are
//!   unused and the packages READY.
//! * The **run owner** is the dispatcher that holds `/run-owner/<trigger>` under its lease. It calls [`advance()`] to
//!   follow the job and complete the run, fenced by that key's epoch.
//! * Any dispatcher may [`adopt()`] an **orphan**: a run in progress without an owner key.
//! * The retention of a completed run starts when its job has ended: see [`hold()`] and [`release`].
//! * [`delete()`] replaces the run with a tombstone in one transaction, and cancels the job of a run in progress.

mod admit;
mod adopt;
mod advance;
mod code;
mod deduplicate;
mod delete;
mod hold;
mod list;
mod state;
mod submission;
pub(crate) mod template;
mod trial;

pub(crate) use admit::new_job;
pub use admit::{MAX_PACKAGES, admit_run, check_package_count};
pub use adopt::{adopt, orphans};
pub use advance::{Advance, Advanced, advance, main_failure, shown_phase, would_complete};
pub use deduplicate::{differing_fields, find_admitted};
pub use delete::{Delete, Deleted, delete, is_settled};
pub use hold::{hold, release, tokens_written_after};
pub use list::{RunView, run, runs};
pub use state::{RunState, job_of};
pub use submission::{Admission, Admitted, ManagedRun, Submission};
pub(crate) use template::check_template_name;
pub use trial::Trial;
pub(crate) use trial::{graph_too_large, missing_secret};

pub use crate::record::runs::template::PinnedRuns;
