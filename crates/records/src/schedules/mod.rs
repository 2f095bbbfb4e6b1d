//! Plans schedules: each due time makes exactly one run, or one recorded skip.
//!
//! The record holds the first due time that has neither. [`advance()`] moves it forward in the transaction that admits the run
//! or records the skip, on condition that the record is unchanged. So clocks decide when a due time is handled, and never
//! how often. A due time that has to wait stays where it is: the queue is the span from it to the present, and the catch-up
//! limits cut that span from its old end.

mod advance;
mod change;
mod cron_fields;
mod history;
mod rewind;
mod run;
mod status;
mod timetable;

pub use advance::{Advance, Advanced, advance, advance_scope};
#[doc(hidden)]
pub use change::record_after;
pub use change::{
    MAX_SCHEDULES, ScheduleChange, ScheduleChanged, ScheduleRequest, change, change_scope, check_name,
    mark_all_restored, preview,
};
#[doc(hidden)]
pub use run::trial;
pub use run::{PLACEHOLDERS, pinned_runs};
pub use status::{ScheduleStatus, policy_fields, preferred_dispatcher};
pub use timetable::{MAX_PREVIEW, Timetable};
