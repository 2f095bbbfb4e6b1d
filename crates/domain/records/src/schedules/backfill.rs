//! Chooses the due times of a backfill, and follows its progress.

use super::advance::MAX_ACTIVE_IN_BACKFILL;
use super::change::{ScheduleChanged, ScheduleRequest};
use super::timetable::{MAX_COUNTED, Timetable};
use crate::record::{Backfill, BackfillProgress, Mark, RunOrigin, Schedule};
use crate::rejection::Rejection;
use crate::time::rfc3339;

/// Which due times a backfill runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Selection {
    /// Those that have not succeeded.
    #[default]
    Gaps,
    /// Those that have failed, and are not dismissed.
    Failed,
    /// All, even if they have succeeded.
    All,
}

/// What a user asks of a backfill.
#[derive(Debug, Clone, Default)]
pub struct BackfillRequest {
    /// The first and the last date or time. Only [`Selection::Failed`] needs none.
    pub range: Option<(String, String)>,
    /// Which due times of the range it runs.
    pub selection: Selection,
    /// How many of its runs may be active at once.
    pub max_active: Option<u32>,
}

/// The due times of a backfill.
struct Chosen {
    /// The number of due times in its range.
    in_range: u64,
    /// Those that it runs, in order.
    to_run: Vec<u64>,
    /// The failed due times that it is asked for, and cannot run.
    left_out: u64,
    warnings: Vec<String>,
}

impl Timetable {
    /// Returns the due times from `from_ms` to `to_ms`. Fails if there are too many for one request.
    pub(super) fn between(&self, (from_ms, to_ms): (u64, u64)) -> Result<Vec<u64>, Rejection> {
        let due_times = Vec::from_iter(self.within(from_ms, to_ms).take(MAX_COUNTED as usize + 1));
        if due_times.len() as u64 <= MAX_COUNTED {
            return Ok(due_times);
        }
        Err(Rejection::bad_request(format!(
            "the schedule has more than {MAX_COUNTED} due times from {} to {}: divide the range",
            rfc3339(from_ms),
            rfc3339(to_ms)
        )))
    }
}

impl Schedule {
    /// Starts a backfill, unless the request is a repeat of one that it has stored.
    pub(super) fn backfill_once(
        &mut self,
        request: &ScheduleRequest,
        asked: &BackfillRequest,
        changed: &mut ScheduleChanged,
    ) -> Result<(), Rejection> {
        let table = self.timetable()?;
        if self.requests.iter().any(|(id, _)| *id == request.id) {
            changed.backfill = self.last_backfill.clone().filter(|it| it.request_id == request.id);
            changed.due_times = match &asked.range {
                Some((from, to)) => {
                    Some(past_due_times(&table, table.parse_range(from, to)?, request.now_ms)?.len() as u64)
                }
                None => changed.backfill.as_ref().map(|it| it.runs),
            };
            changed.is_superseded = changed.backfill.is_none();
            return Ok(());
        }
        let chosen = self.choose(&table, asked, request.now_ms)?;
        if self.is_backfilling() {
            return Err(Rejection::wrong_state(format!(
                "schedule {} is still backfilling: wait, or pause the schedule and let its active runs end",
                request.name
            )));
        }
        changed.backfill = self.start_backfill(&table, request, asked, &chosen.to_run);
        changed.left_out = Some(chosen.left_out).filter(|count| *count > 0);
        (changed.due_times, changed.warnings) = (Some(chosen.in_range), chosen.warnings);
        Ok(())
    }

    /// Returns the due times that a backfill would run.
    fn choose(&self, table: &Timetable, asked: &BackfillRequest, now_ms: u64) -> Result<Chosen, Rejection> {
        if let Some(found) = asked.max_active.filter(|max| !(1..=MAX_ACTIVE_IN_BACKFILL).contains(max)) {
            return Err(Rejection::bad_request(format!(
                "max-active: expected 1 to {MAX_ACTIVE_IN_BACKFILL}, found {found}"
            )));
        }
        let due_times = match (&asked.range, asked.selection) {
            (Some((from, to)), _) => past_due_times(table, table.parse_range(from, to)?, now_ms)?,
            (None, Selection::Failed) => self.failed_due_times(table),
            (None, _) => {
                return Err(Rejection::bad_request("a backfill needs from and to, unless it has failed"));
            }
        };
        let tables = self.ledger.tables();
        let marked = Vec::from_iter(due_times.iter().map(|due| (*due, self.ledger.mark_of(&tables, *due))));
        let is_selected = |mark: Option<Mark>| match asked.selection {
            Selection::Gaps => mark != Some(Mark::Finished),
            Selection::Failed => mark == Some(Mark::Failed),
            Selection::All => true,
        };
        let to_run =
            Vec::from_iter(marked.iter().filter(|(_, mark)| is_selected(*mark)).map(|(due, _)| *due));
        let uncertain =
            Vec::from_iter(marked.iter().filter(|(_, mark)| mark.is_some_and(Mark::is_uncertain)));
        if let (Selection::Gaps, Some((first, _)), Some((last, _))) =
            (asked.selection, uncertain.first(), uncertain.last())
        {
            return Err(Rejection::wrong_state(format!(
                "{} due times from {} to {} may have succeeded already, and the schedule cannot tell: leave them out, or pass \
                 --rerun to run the whole range",
                uncertain.len(),
                rfc3339(*first),
                rfc3339(*last)
            )));
        }
        let mut warnings = Vec::new();
        let left_out = match (asked.selection, &asked.range) {
            (Selection::Failed, None) => self.ledger.failures().saturating_sub(to_run.len() as u64),
            (Selection::Failed, Some(_)) => {
                let unknown = marked.iter().filter(|(_, mark)| *mark == Some(Mark::Unknown));
                self.ledger.forgotten_failures.min(unknown.count() as u64)
            }
            _ => 0,
        };
        if left_out > 0 {
            warnings.push(format!(
                "up to {left_out} failed due times are left out: a backfill runs at most {MAX_COUNTED}, and only those that describe \
                 lists and the current cron has; repeat the others with trigger --at TIME, or dismiss them"
            ));
        }
        let new = Vec::from_iter(marked.iter().filter(|(_, mark)| mark.is_none()).map(|(due, _)| *due));
        let earlier_eras = self.ledger.eras.iter().rev().skip(1);
        let mut finished = earlier_eras.flat_map(|era| &era.spans).filter(|span| span.mark == Mark::Finished);
        if asked.selection == Selection::Gaps
            && finished.any(|span| new.iter().any(|due| (span.first..=span.last).contains(due)))
        {
            warnings
                .push("the schedule had other due times in this range, whose runs have finished".to_owned());
        }
        Ok(Chosen { in_range: due_times.len() as u64, to_run, left_out, warnings })
    }

    /// Returns the oldest failed due times, as the current timetable has them.
    fn failed_due_times(&self, table: &Timetable) -> Vec<u64> {
        let mut due_times = Vec::new();
        for (era, own) in self.ledger.eras.iter().filter_map(|era| Some((era, era.table()?))) {
            let failed = era.spans.iter().filter(|span| span.mark == Mark::Failed);
            let failed = failed.flat_map(|span| own.within(span.first, span.last)).take(MAX_COUNTED as usize);
            due_times.extend(failed.filter_map(|due| own.counterpart(due, table)));
        }
        due_times.sort_unstable();
        due_times.dedup();
        due_times.truncate(MAX_COUNTED as usize);
        due_times
    }

    /// Starts a backfill of due times, and returns its progress, or `None` if there is none to run.
    fn start_backfill(
        &mut self,
        table: &Timetable,
        request: &ScheduleRequest,
        asked: &BackfillRequest,
        due_times: &[u64],
    ) -> Option<BackfillProgress> {
        let ranges = due_times.chunk_by(|one, next| table.after(*one) == Some(*next));
        let mut ranges = ranges.map(|range| (range[0], range[range.len() - 1]));
        let (next_ms, to_ms) = ranges.next()?;
        self.backfill = Some(Backfill {
            next_ms,
            to_ms,
            later_ranges: ranges.collect(),
            rerun: asked.selection == Selection::All,
            max_active: asked.max_active,
            by: request.actor.name().map(Into::into),
            extra: Default::default(),
        });
        self.last_backfill = Some(BackfillProgress {
            request_id: request.id.clone(),
            first: next_ms,
            last: *due_times.last()?,
            runs: due_times.len() as u64,
            finished: 0,
            extra: Default::default(),
        });
        self.remember(request, None);
        self.last_backfill.clone()
    }

    /// True until the last run of its backfill has ended.
    pub fn is_backfilling(&self) -> bool {
        self.backfill.is_some()
            || self.manual.iter().any(|run| run.origin == Some(RunOrigin::Backfill))
            || self.active_of_backfill() > 0
    }

    pub(super) fn active_of_backfill(&self) -> usize {
        self.history.iter().filter(|it| it.active_job().is_some() && it.origin == RunOrigin::Backfill).count()
    }

    /// Counts a due time of the backfill that has succeeded.
    pub(super) fn count_backfilled(&mut self) {
        if let Some(progress) = &mut self.last_backfill {
            progress.finished += 1;
        }
    }

    /// Moves the backfill to its next due time, or ends it.
    pub(super) fn continue_backfill(&mut self, table: &Timetable) {
        self.backfill = self.backfill.take().and_then(|mut rest| {
            match table.after(rest.next_ms).filter(|next| *next <= rest.to_ms) {
                Some(next_ms) => rest.next_ms = next_ms,
                None if rest.later_ranges.is_empty() => return None,
                None => (rest.next_ms, rest.to_ms) = rest.later_ranges.remove(0),
            }
            Some(rest)
        });
    }
}

impl Backfill {
    /// Iterates over the ranges that it has yet to run.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        [(self.next_ms, self.to_ms)].into_iter().chain(self.later_ranges.iter().copied())
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.later_ranges.last().map_or(self.to_ms, |(_, last)| *last)
    }
}

fn past_due_times(
    table: &Timetable,
    (from_ms, to_ms): (u64, u64),
    now_ms: u64,
) -> Result<Vec<u64>, Rejection> {
    let to_ms = to_ms.min(now_ms);
    let due_times = table.between((from_ms, to_ms))?;
    if due_times.is_empty() {
        let (from, to) = (rfc3339(from_ms), rfc3339(to_ms));
        return Err(Rejection::bad_request(format!("the schedule has no past due time from {from} to {to}")));
    }
    Ok(due_times)
}
