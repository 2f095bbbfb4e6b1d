//! Queues the run that a user asks for by hand.

use super::change::{MAX_REQUESTS, ScheduleRequest};
use super::run::trigger_id;
use super::timetable::Timetable;
use crate::names::TriggerId;
use crate::record::{ManualRun, Mark, Overlap, Schedule};
use crate::rejection::Rejection;
use crate::time::rfc3339;

/// What a user asks of a run by hand.
#[derive(Debug, Clone, Default)]
pub struct TriggerRequest {
    /// Its due time, or a date that has one due time. Without it, the run is due now and stands for no due time.
    pub at: Option<String>,
    /// True if the due time is to run even if it has succeeded.
    pub rerun: bool,
}

impl Schedule {
    /// Queues a run, and returns its trigger id.
    pub(super) fn trigger(
        &mut self,
        request: &ScheduleRequest,
        asked: &TriggerRequest,
    ) -> Result<TriggerId, Rejection> {
        let (name, table, tables) = (&request.name, self.timetable()?, self.ledger.tables());
        let due_ms = asked.at.as_deref().map_or(Ok(request.now_ms), |at| due_time(&table, at))? / 1000 * 1000;
        let is_extra = asked.at.is_none() || !tables.has(due_ms);
        let other = self.overlapping().or(self.manual.first().map(|waiting| &waiting.trigger));
        if let (Overlap::Skip, Some(other)) = (self.policy.overlap, other) {
            return Err(Rejection::wrong_state(format!(
                "schedule {name} has overlap skip, and its run {other} is active: wait for it, or cancel it"
            )));
        }
        if self.manual.len() >= MAX_REQUESTS {
            return Err(Rejection::wrong_state(format!(
                "schedule {name} has {MAX_REQUESTS} triggered runs that wait"
            )));
        }
        let rejection = match self.ledger.mark_of(&tables, due_ms) {
            _ if is_extra => None,
            _ if self.has_active_run(&tables, due_ms) => Some("has an active run: wait for it, or cancel it"),
            _ if asked.rerun => None,
            Some(Mark::Finished) => Some("has succeeded already: pass --rerun to run it again"),
            Some(mark) if mark.is_uncertain() => {
                Some("may have succeeded already: pass --rerun to run it anyway")
            }
            _ => None,
        };
        if let Some(rejection) = rejection {
            return Err(Rejection::wrong_state(format!("the due time {} {rejection}", rfc3339(due_ms))));
        }
        let (trigger, by) = (self.numbered_id(name, due_ms)?, request.actor.name().map(Into::into));
        self.sequence = self.sequence.wrapping_add(1);
        self.manual.push(ManualRun {
            due_ms,
            trigger: trigger.clone(),
            is_extra,
            rerun: asked.rerun,
            origin: None,
            by,
            extra: Default::default(),
        });
        Ok(trigger)
    }

    /// Returns the trigger id of the next run that is not a due time's first.
    pub(super) fn numbered_id(&self, name: &str, due_ms: u64) -> Result<TriggerId, Rejection> {
        trigger_id(name, due_ms, Some(self.sequence.wrapping_add(1)))
    }
}

/// Parses a time, or a date that has exactly one due time.
fn due_time(table: &Timetable, at: &str) -> Result<u64, Rejection> {
    let (start, end) = (table.parse_time("at", at)?, table.parse_end("at", at)?);
    let found = match table.within(start, end).take(2).collect::<Vec<_>>()[..] {
        _ if start == end => return Ok(start),
        [due] => return Ok(due),
        [] => "no due time",
        _ => "several due times",
    };
    let date = table.date(start);
    Err(Rejection::bad_request(format!(
        "at: the schedule has {found} on {date}: give a time, such as {date}T00:00"
    )))
}
