//! Reads and writes a schedule's ledger.
//!
//! A span belongs to the timetable under which it was written, because only that says which due times it has. After a change
//! of the hour, [`Timetable::counterpart`] finds the earlier due time that a new one stands for.

use super::timetable::{MAX_COUNTED, Timetable};
use crate::record::{Era, Ledger, Mark, SchedulePolicy, SkipReason, Span};

/// The limit on the spans of failures, and separately on all others, so that neither pushes the other out.
pub(super) const MAX_SPANS: usize = 200;
/// The latest spans of each kind, which those of a backfill cannot push out.
const KEPT_SPANS: usize = 50;
const MAX_ERAS: usize = 8;
/// A due time and its counterpart have the same date, in zones that are at most 26 hours apart.
const MAX_SHIFT_MS: u64 = 3 * 86_400_000;

impl Mark {
    /// True if the due time may have succeeded, although the ledger does not say so.
    pub(super) fn is_uncertain(self) -> bool {
        matches!(self, Self::Unknown | Self::Skipped(SkipReason::Restored | SkipReason::Duplicate))
    }

    pub(super) fn is_skip(self) -> bool {
        matches!(self, Self::Skipped(_))
    }
}

impl Span {
    fn new(table: &Timetable, first: u64, last: u64, mark: Mark) -> Self {
        let failures = if mark == Mark::Failed { table.count(first, last).unwrap_or(MAX_COUNTED) } else { 0 };
        Self { first, last, mark, failures }
    }

    fn overlaps(&self, first: u64, last: u64) -> bool {
        self.first <= last && self.last >= first
    }
}

impl Era {
    pub(super) fn table(&self) -> Option<Timetable> {
        Timetable::parse(&self.cron, &self.time_zone).ok()
    }

    fn mark_of(&self, due: u64) -> Option<Mark> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < due))?;
        (span.first <= due).then_some(span.mark)
    }

    /// Removes the times from `first` to `last`, and returns the index of the gap.
    fn cut(&mut self, table: &Timetable, first: u64, last: u64) -> usize {
        let start = self.spans.partition_point(|span| span.last < first);
        let end = self.spans.partition_point(|span| span.first <= last);
        let cut = &self.spans[start..end];
        let before = cut.first().filter(|span| span.first < first).and_then(|span| {
            let last = table.at_or_before(first - 1)?.max(span.first);
            Some(Span::new(table, span.first, last, span.mark))
        });
        let after = cut
            .last()
            .filter(|span| span.last > last)
            .and_then(|span| Some(Span::new(table, table.after(last)?.min(span.last), span.last, span.mark)));
        self.spans.splice(start..end, before.into_iter().chain(after));
        start + usize::from(before.is_some())
    }

    /// Gives a mark to the due times from `first` to `last`.
    fn put(&mut self, table: &Timetable, first: u64, last: u64, mark: Mark) {
        let at = self.cut(table, first, last);
        self.spans.insert(at, Span::new(table, first, last, mark));
        for left in [Some(at), at.checked_sub(1)].into_iter().flatten() {
            let Some(&[one, next]) = self.spans.get(left..left + 2) else { continue };
            // A cut counts the failures again, so a span must have few enough.
            let failures = one.failures + next.failures;
            if one.mark == next.mark && failures <= MAX_COUNTED && table.after(one.last) == Some(next.first) {
                self.spans.splice(left..left + 2, [Span { last: next.last, failures, ..one }]);
            }
        }
    }
}

/// The parsed timetables of a ledger's eras.
pub(crate) struct Tables(Vec<Option<Timetable>>);

impl Tables {
    /// Returns the latest era that has this due time, and its timetable.
    fn home(&self, due: u64) -> Option<(usize, &Timetable)> {
        self.parsed().rfind(|(_, table)| table.is_due(due))
    }

    fn parsed(&self) -> impl DoubleEndedIterator<Item = (usize, &Timetable)> {
        self.0.iter().enumerate().filter_map(|(era, table)| Some((era, table.as_ref()?)))
    }

    /// True if the schedule has or had this due time.
    pub(crate) fn has(&self, due: u64) -> bool {
        self.home(due).is_some()
    }

    /// True if two due times are equal, or one stands for the other.
    pub(crate) fn are_same(&self, one: u64, other: u64) -> bool {
        let counterpart = || self.home(one)?.1.counterpart(one, self.home(other)?.1);
        one == other
            || (self.0.len() > 1 && one.abs_diff(other) <= MAX_SHIFT_MS && counterpart() == Some(other))
    }
}

impl Ledger {
    pub(crate) fn tables(&self) -> Tables {
        Tables(self.eras.iter().map(Era::table).collect())
    }

    /// Makes the policy's timetable the current one.
    pub(crate) fn begin_era(&mut self, SchedulePolicy { cron, time_zone, .. }: &SchedulePolicy) {
        let before = self.eras.last().and_then(Era::table);
        let earlier = self.eras.extract_if(.., |era| (&era.cron, &era.time_zone) == (cron, time_zone)).next();
        let new = || Era {
            cron: cron.clone(),
            time_zone: time_zone.clone(),
            spans: Vec::new(),
            extra: Default::default(),
        };
        self.eras.push(earlier.unwrap_or_else(new));
        if let Some((table, horizon)) = before.zip(self.horizon_ms) {
            self.forget_until(&table, horizon);
        }
        if self.eras.len() > MAX_ERAS {
            let oldest = self.eras[..MAX_ERAS - 1].iter().position(|era| era.spans.is_empty()).unwrap_or(0);
            for at in (0..self.eras[oldest].spans.len()).rev() {
                self.forget(oldest, at);
            }
            self.eras.remove(oldest);
        }
    }

    /// Returns each era that may have a span for a due time, with the time that stands for it there.
    fn places<'a>(&self, tables: &'a Tables, due: u64) -> Vec<(usize, &'a Timetable, u64)> {
        let Some((home, own)) = tables.home(due) else { return Vec::new() };
        let is_near = |span: &Span| span.overlaps(due.saturating_sub(MAX_SHIFT_MS), due + MAX_SHIFT_MS);
        let others =
            tables.parsed().filter(|(era, _)| *era != home && self.eras[*era].spans.iter().any(is_near));
        let others = others.filter_map(|(era, table)| Some((era, table, own.counterpart(due, table)?)));
        [(home, own, due)].into_iter().chain(others).collect()
    }

    /// Returns the end of a due time, or `None` if it has had neither a run nor a skip.
    pub(crate) fn mark_of(&self, tables: &Tables, due: u64) -> Option<Mark> {
        let marks =
            self.places(tables, due).into_iter().filter_map(|(era, _, due)| self.eras[era].mark_of(due));
        let mark = marks.min_by_key(|mark| (mark.is_skip(), !mark.is_uncertain()));
        // A skip does not say that the due time had no run before.
        let is_forgotten = self.horizon_ms.is_some_and(|horizon| due <= horizon);
        if is_forgotten && mark.is_none_or(Mark::is_skip) { Some(Mark::Unknown) } else { mark }
    }

    /// Records the end of a due time's run. A cancellation says less than the end of an earlier run, and keeps that.
    pub(super) fn end(&mut self, due: u64, mark: Mark) {
        let tables = self.tables();
        let is_telling = |earlier: Mark| !earlier.is_skip() || earlier.is_uncertain();
        if mark == Mark::Canceled && self.mark_of(&tables, due).is_some_and(is_telling) {
            return;
        }
        let places = self.places(&tables, due);
        let Some((&(home, table, _), others)) = places.split_first() else { return };
        for &(era, table, due) in others {
            self.eras[era].cut(table, due, due);
        }
        self.eras[home].put(table, due, due, mark);
    }

    /// Records a skip for those of the due times from `first` to `last` that cannot have had a run.
    pub(super) fn skip(&mut self, (first, last): (u64, u64), reason: SkipReason) {
        // A triggered run may have waited since an earlier era.
        let tables = self.tables();
        let Some((era, table)) = tables.home(first).or_else(|| tables.parsed().next_back()) else { return };
        let era = &mut self.eras[era];
        let stays =
            |span: &&Span| span.overlaps(first, last) && (!span.mark.is_skip() || span.mark.is_uncertain());
        let (mut gaps, mut next) = (Vec::new(), table.within(first, last).next());
        for span in era.spans.iter().filter(stays) {
            gaps.extend(next.zip(table.at_or_before(span.first.saturating_sub(1))));
            next = table.after(span.last);
        }
        gaps.extend(next.zip(table.at_or_before(last)));
        for (first, last) in gaps.into_iter().filter(|(first, last)| first <= last) {
            era.put(table, first, last, Mark::Skipped(reason));
        }
    }

    /// Dismisses the failures from `from_ms` to `to_ms`, and returns their number.
    pub(super) fn dismiss(&mut self, (from_ms, to_ms): (u64, u64)) -> u64 {
        let before = self.failures();
        for era in &mut self.eras {
            let Some(table) = era.table() else { continue };
            let failed =
                era.spans.iter().filter(|span| span.mark == Mark::Failed && span.overlaps(from_ms, to_ms));
            for span in failed.copied().collect::<Vec<_>>() {
                let first = if span.first < from_ms { table.after(from_ms - 1) } else { Some(span.first) };
                let last = if span.last > to_ms { table.at_or_before(to_ms) } else { Some(span.last) };
                if let Some((first, last)) = first.zip(last).filter(|(first, last)| first <= last) {
                    era.put(&table, first, last, Mark::Dismissed);
                }
            }
        }
        if from_ms == 0 && self.horizon_ms.is_none_or(|horizon| horizon <= to_ms) {
            self.forgotten_failures = 0;
        }
        before - self.failures()
    }

    /// Returns the number of due times that have failed, and were neither repeated with success nor dismissed.
    pub(super) fn failures(&self) -> u64 {
        self.forgotten_failures + self.spans().map(|span| span.failures).sum::<u64>()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = &Span> {
        self.eras.iter().flat_map(|era| &era.spans)
    }

    /// Drops what it says of the time after `now_ms`, except for runs. Clocks that were ahead have recorded that.
    pub(super) fn rewind(&mut self, table: &Timetable, now_ms: u64) {
        self.horizon_ms = self.horizon_ms.map(|horizon| horizon.min(now_ms));
        let Some(era) = self.eras.last_mut() else { return };
        let skips = era.spans.iter().filter(|span| span.mark.is_skip() && span.last > now_ms);
        for span in skips.copied().collect::<Vec<_>>() {
            era.cut(table, span.first.max(now_ms + 1), span.last);
        }
    }

    /// Drops the oldest spans beyond the limits. Those of `recent`, the range of the last backfill, go last.
    pub(super) fn trim(&mut self, recent: Option<(u64, u64)>) {
        for is_failure in [true, false] {
            let is_counted = |span: &Span| (span.mark == Mark::Failed) == is_failure;
            for _ in MAX_SPANS..self.spans().filter(|span| is_counted(span)).count() {
                let is_recent = |span: &Span| recent.is_some_and(|(first, last)| span.overlaps(first, last));
                let is_spared = self.spans().filter(|span| is_counted(span) && is_recent(span)).count()
                    + KEPT_SPANS
                    <= MAX_SPANS;
                let all = self.eras.iter().enumerate();
                let all = all
                    .flat_map(|(era, it)| it.spans.iter().enumerate().map(move |(at, span)| (era, at, span)));
                let counted = all.filter(|(.., span)| is_counted(span));
                let oldest = counted.min_by_key(|(.., span)| (is_spared && is_recent(span), span.first));
                let Some((era, at, _)) = oldest else { break };
                self.forget(era, at);
            }
        }
    }

    /// Drops the span with this index from an era.
    fn forget(&mut self, era: usize, at: usize) {
        let span = self.eras[era].spans.remove(at);
        self.forgotten_failures += span.failures;
        match self.eras[era].table() {
            Some(table) => self.forget_until(&table, span.last),
            None => self.horizon_ms = self.horizon_ms.max(Some(span.last)),
        }
    }

    /// Moves the horizon to a time of `table`. A due time up to then may have a later counterpart, which must not look like a gap.
    fn forget_until(&mut self, table: &Timetable, ms: u64) {
        let counterpart = || table.counterpart(table.at_or_before(ms)?, &self.eras.last()?.table()?);
        self.horizon_ms = self.horizon_ms.max(Some(ms)).max(counterpart());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    /// Records the ends of the due times with these numbers. Every tenth fails.
    fn run(ledger: &mut Ledger, numbers: std::ops::Range<u64>, recent: Option<(u64, u64)>) {
        for number in numbers {
            ledger.end(number * MINUTE, if number % 10 == 0 { Mark::Failed } else { Mark::Finished });
            ledger.trim(recent);
        }
    }

    #[test]
    fn the_ledger_stays_bounded_and_counts_every_failure() {
        let mut ledger = Ledger::default();
        ledger.begin_era(&SchedulePolicy { cron: "@every 1m".into(), ..Default::default() });
        let size = |ledger: &Ledger| serde_json::to_vec(ledger).unwrap().len();
        run(&mut ledger, 20_000_000..20_003_000, None);
        let full = size(&ledger);
        run(&mut ledger, 20_003_000..20_010_000, None);
        assert_eq!((ledger.failures(), ledger.spans().count()), (1000, 2 * MAX_SPANS));
        assert!(size(&ledger) <= full + 2 && full < 20_000, "{full}");
        let mark = |ledger: &Ledger, number| ledger.mark_of(&ledger.tables(), number * MINUTE);
        let marks = [20_000_001, 20_009_990, 20_009_999, 20_010_000].map(|number| mark(&ledger, number));
        assert_eq!(marks, [Some(Mark::Unknown), Some(Mark::Failed), Some(Mark::Finished), None]);

        // The results of a backfill stay, although its range is older than every span.
        run(&mut ledger, 100..200, Some((100 * MINUTE, 199 * MINUTE)));
        assert_eq!(
            [100, 101].map(|number| mark(&ledger, number)),
            [Some(Mark::Failed), Some(Mark::Finished)]
        );
        assert_eq!((ledger.dismiss((0, u64::MAX)), ledger.failures()), (1010, 0));
    }

    #[test]
    fn a_large_backfill_does_not_push_out_the_latest_results() {
        let (mut ledger, recent) = (Ledger::default(), Some((MINUTE, 3000 * MINUTE)));
        ledger.begin_era(&SchedulePolicy { cron: "@every 1m".into(), ..Default::default() });
        run(&mut ledger, 1..3000, recent);
        run(&mut ledger, 5000..5002, recent);
        let marks = [5000, 5001].map(|number| ledger.mark_of(&ledger.tables(), number * MINUTE));
        assert_eq!(marks, [Some(Mark::Failed), Some(Mark::Finished)]);
    }

    #[test]
    fn a_forgotten_day_is_no_gap_at_a_later_hour() {
        let at = |hour: u64| SchedulePolicy { cron: format!("0 {hour} * * *"), ..Default::default() };
        let mut ledger = Ledger::default();
        // Each hour has one day. The ninth era pushes out the first, and each later one moves the hour again.
        for number in 0..=MAX_ERAS as u64 + 1 {
            ledger.begin_era(&at(number));
            ledger.end((24 * (number + 1) + number) * 60 * MINUTE, Mark::Finished);
        }
        ledger.begin_era(&at(23));
        let marks = [3, 4, 11].map(|day| ledger.mark_of(&ledger.tables(), (24 * day + 23) * 60 * MINUTE));
        assert_eq!(marks, [Some(Mark::Unknown), Some(Mark::Finished), None]);
    }
}
