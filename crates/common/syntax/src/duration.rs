//! Parses the durations that users write in config values, job files, `metactl` flags and REST parameters.
//!
//! Flink's settings differ in one rule: a number alone is milliseconds. etcd's flags have Go's syntax and their own parser.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number or a unit is missing or malformed, or a number is more than 20,000 years.
    #[error(
        "expected a number and a unit (ms, s, m, h, d), such as 500ms, 5s, 1h30m or 7d, below 10,000 years"
    )]
    Syntax,
    /// The value has a fraction that cannot be represented exactly.
    #[error("the fraction is too precise; use a whole number of a smaller unit, down to ms")]
    Precision,
}

/// Parses `0`, or numbers with the units `d`, `h`, `m`, `s` and `ms` in that order, such as `7d`, `1.5s` or `1h 30m`.
/// Flink's spellings are accepted too, such as `30 min`, `2 Hours` or `PT30M`.
///
/// The result is always a whole number of milliseconds, which is how durations are printed and stored.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let value = if text.trim() == "0" { Duration::ZERO } else { exact(text.trim())? };
    if value.subsec_nanos().is_multiple_of(1_000_000) { Ok(value) } else { Err(DurationError::Precision) }
}

/// Parses the value of one of Flink's settings into milliseconds, and rounds down.
///
/// Besides the forms of [`parse`], a number alone is milliseconds and `M` is a minute, as in Flink.
pub fn flink_millis(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok();
    }
    exact(&text).ok()?.as_millis().try_into().ok()
}

/// Formats a duration in the largest unit that divides its milliseconds, such as `90m`.
pub fn format(duration: Duration) -> String {
    const MILLIS: [(&str, u64); 5] =
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
    crate::size::in_largest_unit(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX), &MILLIS)
}

/// jiff reads the text. It knows units in lower case only.
fn exact(text: &str) -> Result<Duration, DurationError> {
    // `1,000s` may be one second or a thousand, and `1M` a minute or a month.
    let is_ambiguous = text.contains(',') || text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    if is_ambiguous && !text.starts_with('P') {
        return Err(DurationError::Syntax);
    }
    let span = text.to_ascii_lowercase().parse::<Span>();
    // This fails for months and years, which have no fixed length, and for a negative value.
    let value = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours())?.try_into());
    value.or(Err(DurationError::Syntax))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_forms_have_their_values() {
        for (text, millis) in [
            ("0", 0),
            (" 0 ", 0),
            ("0s", 0),
            ("500ms", 500),
            ("1000ms", 1_000),
            ("007s", 7_000),
            (" 15 s\n", 15_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("1.5s", 1_500),
            ("1w", 604_800_000),
            ("1h30m", 5_400_000),
            ("1m 30s 5ms", 90_005),
            ("30 min", 1_800_000),
            ("1 Hour 2 SECONDS", 3_602_000),
            ("2000 micros", 2),
            ("PT30M", 1_800_000),
            ("P1DT0.5S", 86_400_500),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text:?}");
        }
    }

    #[test]
    fn malformed_text_is_a_syntax_error() {
        for text in [
            "", " ", "5", "s", "-1s", "1h30", "1 5s", "1.s", ".5s", "1,5s", "1M", "0.5d", "1,000s", "1s ago",
            "P1M", "PT", "PT0", "1e3s", "5s!",
        ] {
            assert_eq!(parse(text), Err(DurationError::Syntax), "{text:?}");
        }
    }

    #[test]
    fn a_huge_value_is_rejected() {
        for text in [
            "999999999999999999ms",
            "999999999999s",
            "9999999d",
            "18446744073709551615s",
            "18446744073709551615h",
        ] {
            assert_eq!(parse(text), Err(DurationError::Syntax), "{text:?}");
        }
    }

    #[test]
    fn fractions_are_never_rounded() {
        for text in ["0.5ms", "5µs", "5us", "1.0001s", "0.0000001h", "PT0.0001S"] {
            assert_eq!(parse(text), Err(DurationError::Precision), "{text:?}");
        }
    }

    #[test]
    fn durations_are_flinks() {
        for (text, millis) in [
            ("10", 10),
            ("10ms", 10),
            (" 3 s ", 3000),
            ("2 Seconds", 2000),
            ("1m", 60_000),
            ("1 M", 60_000),
            ("PT1M", 60_000),
            ("1 MIN", 60_000),
            ("2 hours", 7_200_000),
            ("1d", 86_400_000),
            ("2500 \u{b5}s", 2),
            ("3000000 nanos", 3),
        ] {
            assert_eq!(flink_millis(text), Some(millis), "{text}");
        }
        for text in ["", "s", "-1 s", "+1", "1 s 2", "18446744073709551615 d"] {
            assert_eq!(flink_millis(text), None, "{text}");
        }
    }

    /// Records and `--print-config` hold what [`format`] returns.
    #[test]
    fn every_formatted_value_is_read_back() {
        for unit in [1, 1_000, 60_000, 3_600_000, 86_400_000] {
            for millis in [0, unit, 90 * unit, 36_500 * 86_400_000 + unit] {
                let value = Duration::from_millis(millis);
                assert_eq!(parse(&format(value)), Ok(value), "{millis}");
            }
        }
    }

    /// One of each form in the manual, `conf/`, `deploy/` and `examples/`.
    #[test]
    fn the_documented_forms_are_read() {
        for (text, millis) in [
            ("0", 0),
            ("0ms", 0),
            ("500ms", 500),
            ("500 ms", 500),
            ("15s", 15_000),
            ("10 s", 10_000),
            ("1.5 s", 1_500),
            ("1m30s", 90_000),
            ("1m 30s", 90_000),
            ("90m", 5_400_000),
            ("5min", 300_000),
            ("30 min", 1_800_000),
            ("1 h", 3_600_000),
            ("1h30m", 5_400_000),
            ("87600h", 315_360_000_000),
            ("PT2H", 7_200_000),
            ("90d", 7_776_000_000),
            ("7 days", 604_800_000),
            ("1d 2h 3m 4s", 93_784_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            assert_eq!(flink_millis(text), Some(millis), "{text}");
        }
    }
}
