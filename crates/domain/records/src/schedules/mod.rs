//! Plans schedules: each due time makes exactly one run, or one recorded skip.
//!
//! The record holds the first due time that has neither. [`advance()`] moves it forward in the transaction that admits the run
//! or records the skip, on condition that the record is unchanged. So clocks decide when a due time is handled, and never
//! how often. A due time that has to wait stays where it is: the queue is the span from it to the present, and the catch-up
//! limits cut that span from its old end.
//!
//! The history has the active runs and the latest others. The ledger has the end of every due time, as spans, back to a horizon.
//! Backfills and triggers consult it, so that no success is repeated unasked after the runs have expired.

mod advance;
mod backfill;
mod change;
mod cron_fields;
mod deletion;
mod due_times;
mod history;
mod ledger;
mod rewind;
mod run;
mod stall;
mod status;
mod timetable;
mod trigger;

pub use advance::{Advance, Advanced, advance, advance_scope};
pub use backfill::{BackfillRequest, Selection};
pub use change::record_after;
pub use change::{
    MAX_SCHEDULES, ScheduleChange, ScheduleChanged, ScheduleRequest, change, change_scope, check_name,
    mark_all_restored, preview,
};
pub use due_times::{DueState, DueTimes};
pub(crate) use history::MAX_ENTRIES;
pub use run::trial;
pub use run::{PLACEHOLDERS, due_time_of, pinned_runs, run_at};
pub use stall::why_stalled;
pub use status::{ScheduleStatus, policy_fields, preferred_dispatcher};
pub(crate) use timetable::MAX_COUNTED;
pub use timetable::Timetable;
pub use trigger::TriggerRequest;
