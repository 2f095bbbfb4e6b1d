//! Records and reports what happened to a job: its timeline, its repeated requests, and the output of failed attempts.
//!
//! | data | stored in | written by |
//! |---|---|---|
//! | admission, the last placement, starts, creation, the end | the fields of `/job/<job>` | every release |
//! | the events that those fields no longer show | the field `history` of `/job/<job>` | the job's writer |
//! | repeated requests | `/job-repeat/<job>` | the dispatcher that answered |
//! | the end of a failed attempt's output | `/job-output/<job>/<slot>` | the job's owner, with the attempt's end |
//!
//! A job that starts once and never waits stores no event. [`timeline()`] joins the parts.

mod attempt_end;
mod log;
mod output;
mod repeats;
mod timeline;
mod types;

pub(crate) use attempt_end::exit_status;
pub(crate) use log::{end_of, record, record_ownerless_end};
pub use output::{output_scope, stored_output, with_output};
pub use repeats::{RepeatedRequest, record_repeat};
pub use timeline::{scope, timeline};
pub use types::{AttemptSummary, Event, EventKind, JobFailure, Timeline};

pub use crate::record::jobs::log::AttemptOutcome;
