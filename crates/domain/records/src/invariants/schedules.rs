//! Checks that a schedule can compute its due times, and handles each once (I21).

use super::Findings;
use crate::keys::ScheduleKey;
use crate::rejection::Rejection;
use crate::view::View;

/// I21: a schedule has a valid timetable, and its next due time is later than the last one that it has handled.
pub(super) fn due_times(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, record) in view.all::<ScheduleKey>()? {
        if let Err(error) = record.timetable() {
            found.note(&key, format!("{error}; apply it again"));
        }
        if record.next_ms.is_some_and(|next_ms| next_ms <= record.handled_ms) {
            found.note(&key, "its next due time has been handled already");
        }
    }
    Ok(())
}
