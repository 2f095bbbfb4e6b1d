//! Handles `/schedules` and `/schedule-preview`.

pub(crate) mod changes;
pub(crate) mod status;
