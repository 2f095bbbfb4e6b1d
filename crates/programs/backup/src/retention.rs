//! Decides which scheduled backups are kept.
//!
//! The backups come in the order of the store, so `--keep` uses no date. The daily and weekly tiers need dates, but never
//! compare them with the present. A day or a week that a wrong clock may have made up keeps its last backup, and does not
//! count, so that it displaces no other.

use std::collections::BTreeSet;

use clap::Args;

const DAY_MS: u64 = 86_400_000;
/// The first day of 1970 was a Thursday, and weeks start on Monday.
const DAYS_SINCE_MONDAY: u64 = 3;

/// The flags of the tiers. A backup is kept if any tier keeps it.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Retention {
    /// Number of the newest scheduled backups to keep; at least 1.
    #[arg(long, default_value_t = 24, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: u32,
    /// Also keep the last backup of each of this many days that have one, in UTC.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub keep_daily: u32,
    /// Also keep the last backup of each of this many weeks that have one. A week starts on Monday, in UTC.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub keep_weekly: u32,
}

impl Retention {
    /// Takes the date of each backup, the newest backup first, and returns the indexes of those that are kept.
    pub(crate) fn kept(self, dates_ms: &[u64]) -> BTreeSet<usize> {
        let days: Vec<_> = dates_ms.iter().map(|date_ms| date_ms / DAY_MS).collect();
        let weeks: Vec<_> = days.iter().map(|day| (day + DAYS_SINCE_MONDAY) / 7).collect();
        (0..dates_ms.len().min(self.keep as usize))
            .chain(last_of_periods(&days, self.keep_daily as usize))
            .chain(last_of_periods(&weeks, self.keep_weekly as usize))
            .collect()
    }
}

/// Takes the day or the week of each backup, the newest backup first, and returns the index of the last backup of each
/// period until `count` periods have counted.
fn last_of_periods(periods: &[u64], count: usize) -> Vec<usize> {
    let mut lasts: Vec<_> = (0..periods.len()).collect();
    lasts.dedup_by_key(|last| periods[*last]);
    // The number of periods until the next backup. `None` if the clock went back.
    let gap_after = |last: usize| periods[last.checked_sub(1)?].checked_sub(periods[last]);
    // 1, unless backups are rarer than the periods.
    let usual_gap = lasts.iter().skip(1).take(count).filter_map(|last| gap_after(*last)).min().unwrap_or(1);
    let (mut kept, mut counted) = (Vec::new(), BTreeSet::new());
    for (number, &last) in lasts.iter().enumerate() {
        if counted.len() == count {
            break;
        }
        kept.push(last);
        let counts = match last {
            // One reading of the clock does not prove that a period has begun.
            0 => periods.get(1) == periods.first(),
            // An outage of the schedule looks like a step of the clock.
            _ => gap_after(last).is_some_and(|gap| gap < 2 * usual_gap),
        };
        let clock_went_back = lasts.get(number + 1).is_some_and(|earlier| gap_after(*earlier).is_none());
        if counts && !clock_went_back {
            counted.insert(periods[last]);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hour of the first backup, the start of a Thursday.
    const START: i64 = 7 * 24 * 3000;
    const YEAR: i64 = 365 * 24;

    /// Saves a backup at each of `hours`, with a clock that is `error(hour)` hours ahead. Returns the hours that are kept.
    fn simulate(
        retention: Retention,
        hours: impl Iterator<Item = i64>,
        error: impl Fn(i64) -> i64,
    ) -> Vec<i64> {
        let mut saved = Vec::new();
        for now in hours {
            saved.insert(0, now);
            let date_ms = |hour: &i64| (START + hour + error(*hour)).cast_unsigned() * (DAY_MS / 24);
            let dates_ms: Vec<_> = saved.iter().map(date_ms).collect();
            saved = retention.kept(&dates_ms).into_iter().map(|index| saved[index]).collect();
        }
        saved
    }

    #[test]
    fn hourly_backups_thin_out_to_days_and_weeks() {
        // Until 05:00 on day 28, a Thursday.
        let hours = simulate(Retention { keep: 2, keep_daily: 3, keep_weekly: 3 }, 0..=28 * 24 + 5, |_| 0);
        let kept: Vec<_> = hours.iter().map(|hour| (hour / 24, hour % 24)).collect();
        assert_eq!(kept, [(28, 5), (28, 4), (27, 23), (26, 23), (24, 23), (17, 23)]);
    }

    #[test]
    fn backups_that_are_rarer_than_the_periods_expire() {
        let retention = Retention { keep: 1, keep_daily: 3, keep_weekly: 0 };
        for days in [1, 2, 7] {
            assert_eq!(simulate(retention, (0..50).map(|number| number * days * 24), |_| 0).len(), 4);
        }
    }

    #[test]
    fn a_wrong_clock_displaces_no_backup_and_its_own_backups_expire() {
        let (retention, fault) = (Retention { keep: 2, keep_daily: 4, keep_weekly: 3 }, 27 * 24 + 20);
        let once = [9, -21, 24, -24, 5 * 24, YEAR, -YEAR].map(|error| (error, 1));
        for (error, length) in once.into_iter().chain([(52 * 7 * 24, 60), (-52 * 7 * 24, 60)]) {
            let error_at = |hour| if (fault..fault + length).contains(&hour) { error } else { 0 };
            for end in (fault..fault + 4 * 24).chain([fault + 8 * 24]) {
                let (right, kept) =
                    (simulate(retention, 0..=end, |_| 0), simulate(retention, 0..=end, error_at));
                assert!(right.iter().all(|hour| kept.contains(hour)), "{error} at {end}: {right:?} {kept:?}");
            }
            let later = || 0..=fault + 40 * 24;
            assert_eq!(simulate(retention, later(), error_at), simulate(retention, later(), |_| 0));
        }
    }
}
