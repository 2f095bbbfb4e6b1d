//! Decides which scheduled backups are kept.

use std::collections::BTreeSet;

use clap::Args;

const DAY_MS: u64 = 86_400_000;
/// The first day of 1970 was a Thursday, and weeks start on Monday.
const DAYS_SINCE_MONDAY: u64 = 3;

/// The flags of the tiers. A backup is kept if any tier keeps it.
#[derive(Debug, Clone, Copy, Args)]
pub struct Retention {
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
    /// Returns a function that says whether a backup is kept. Call it with the time of each, the newest first.
    pub fn keeper(self) -> impl FnMut(u64) -> bool {
        let mut periods: [BTreeSet<u64>; 3] = Default::default();
        move |created_ms| {
            let day = created_ms / DAY_MS;
            let tiers = [
                (self.keep, created_ms),
                (self.keep_daily, day),
                (self.keep_weekly, (day + DAYS_SINCE_MONDAY) / 7),
            ];
            let mut is_kept = false;
            for (kept, (count, period)) in periods.iter_mut().zip(tiers) {
                is_kept |= kept.len() < count as usize && kept.insert(period);
            }
            is_kept
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hourly_backups_thin_out_to_days_and_weeks() {
        let (retention, mut hours) = (Retention { keep: 2, keep_daily: 3, keep_weekly: 3 }, Vec::new());
        // Until 05:00 on day 28, a Thursday.
        for now in 0..=28 * 24 + 5 {
            let mut keeps = retention.keeper();
            hours.insert(0, now);
            hours.retain(|hour| keeps(hour * DAY_MS / 24));
        }
        let kept: Vec<_> = hours.iter().map(|hour| (hour / 24, hour % 24)).collect();
        assert_eq!(kept, [(28, 5), (28, 4), (27, 23), (26, 23), (24, 23), (17, 23)]);
    }
}
