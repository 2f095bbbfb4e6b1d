//! Formats and parses RFC 3339 timestamps. Records hold Unix time in milliseconds; this module reads no clock.

use chrono::{DateTime, Datelike as _};
pub use cluster_clock::{Deadline, Now};

/// Seconds in 400 years, after which the Gregorian calendar repeats.
const CALENDAR_CYCLE: u64 = 146_097 * 86_400;

/// Formats Unix time in milliseconds as RFC 3339 in UTC, truncated to the second. Years after 9999 get more digits.
pub fn rfc3339(ms: u64) -> String {
    // chrono's range ends before that of a `u64`, so whole cycles are added to the year separately.
    let (cycles, seconds) = (ms / 1000 / CALENDAR_CYCLE, ms / 1000 % CALENDAR_CYCLE);
    let time = DateTime::from_timestamp(seconds as i64, 0).expect("the years 1970 to 2369 are in range");
    let year = time.year() as u64 + 400 * cycles;
    format!("{year}-{}", time.format("%m-%dT%H:%M:%SZ"))
}

/// Parses an RFC 3339 timestamp into Unix time in milliseconds. Returns `None` if the text is invalid, or if the
/// time is before 1970 in UTC or in its own offset.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    // Not RFC 3339, but accepted for compatibility: `Z01:00` means `+01:00`.
    let text = if text.ends_with(['Z', 'z']) { text.to_owned() } else { text.replace(['Z', 'z'], "+") };
    let time = DateTime::parse_from_rfc3339(&text).ok()?;
    // chrono also takes U+2212 as a minus sign.
    if !text.is_ascii() || time.year() < 1970 {
        return None;
    }
    u64::try_from(time.timestamp_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_and_read_back() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399_000, "2000-02-28T23:59:59Z"),
            (951_782_400_000, "2000-02-29T00:00:00Z"),
            (1_764_447_383_999, "2025-11-29T20:16:23Z"),
        ] {
            assert_eq!(rfc3339(ms), text);
            assert_eq!(parse_rfc3339(text), Some(ms / 1000 * 1000));
        }
        for days in (0..60_000).step_by(7) {
            let ms = days * 86_400_000;
            assert_eq!(parse_rfc3339(&rfc3339(ms)), Some(ms));
        }
    }

    #[test]
    fn fractions_and_zones_count_and_nonsense_is_rejected() {
        assert_eq!(parse_rfc3339("1970-01-01t00:00:01.5z"), Some(1_500));
        assert_eq!(parse_rfc3339("1970-01-01 02:00:00.0019+02:00"), Some(1));
        assert_eq!(parse_rfc3339("1969-12-31T23:00:00-01:00"), None, "before 1970 by its own clock");
        assert_eq!(parse_rfc3339("1970-01-01T00:00:00+01:00"), None, "before 1970");
        for bad in [
            "",
            "now",
            "2025-11-29",
            "2025-11-29T20:16:23",
            "2025-02-30T00:00:00Z",
            "2025-13-01T00:00:00Z",
            "2025-11-29T24:00:00Z",
            "2025-1-29T20:16:23Z",
            "2025-11-29T20:16:23.Z",
            "2025-11-29T20:16:23+0100",
            "+025-11-29T20:16:23Z",
        ] {
            assert_eq!(parse_rfc3339(bad), None, "{bad}");
        }
    }

    #[test]
    fn extreme_values_are_formatted() {
        assert_eq!(rfc3339(CALENDAR_CYCLE * 1000 - 1), "2369-12-31T23:59:59Z");
        assert_eq!(rfc3339(CALENDAR_CYCLE * 1000), "2370-01-01T00:00:00Z");
        assert_eq!(rfc3339(253_402_300_800_000), "10000-01-01T00:00:00Z");
        assert_eq!(rfc3339(u64::MAX), "584556019-04-03T14:25:51Z");
    }

    #[test]
    fn unusual_forms_are_parsed() {
        for (text, ms) in [
            ("1970-01-01T00:00:60.25Z", 60_250),
            ("1970-01-01T00:00:00.99999999999999999999Z", 999),
            ("1970-01-01T00:00:00-23:59", 86_340_000),
            ("1970-01-01T02:00:00Z01:00", 3_600_000),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000),
        ] {
            assert_eq!(parse_rfc3339(text), Some(ms), "{text}");
        }
        assert_eq!(parse_rfc3339("1970-01-01T00:00:00\u{2212}01:00"), None);
        assert_eq!(parse_rfc3339("1970-01-01T00:00:00-24:00"), None);
    }
}
