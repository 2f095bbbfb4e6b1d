//! Parses the durations that users write in config values, job files, `metactl` flags and REST parameters.
//!
//! Flink's settings differ in one rule: a number alone is milliseconds. etcd's flags have Go's syntax and their own parser.

use std::time::Duration;

use jiff::fmt::friendly::SpanParser;
use jiff::{Span, SpanRelativeTo};

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number or a unit is missing or malformed.
    #[error("expected a number and a unit (ms, s, m, h, d), such as 500ms, 5s, 1h30m or 7d")]
    Syntax,
    /// The value does not fit in a [`Duration`], or has more than nine decimal places.
    #[error("the value is too large, or has too many digits")]
    Overflow,
    /// The value has a fraction that cannot be represented exactly.
    #[error("the fraction is too precise; use a whole number of a smaller unit, down to ms")]
    Precision,
}

/// Parses `0`, or a sum of numbers with the units `ms`, `s`, `m`, `h` and `d`, such as `7d`, `1.5s` or `1h 30m`.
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

/// Parses ISO 8601, or adds up terms. jiff gets them one by one, because it allows neither a fraction of a day nor units
/// out of order. Schedules store such texts as they were typed, as in `@every 0.5d`.
fn exact(mut text: &str) -> Result<Duration, DurationError> {
    if text.starts_with(['P', 'p']) {
        let value = text.parse().and_then(|span: Span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
        return value.map(|value| value.unsigned_abs()).or(Err(DurationError::Syntax));
    }
    let mut total = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic).ok_or(DurationError::Syntax)?);
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        total = total.checked_add(term(number.trim(), unit)?).ok_or(DurationError::Overflow)?;
        if rest.is_empty() {
            return Ok(total);
        }
        text = rest;
    }
}

fn term(number: &str, unit: &str) -> Result<Duration, DurationError> {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    // `1,000s` may be one second or a thousand, and `1M` a minute or a month.
    if !number.splitn(2, '.').all(is_digits) || unit == "M" {
        return Err(DurationError::Syntax);
    }
    let unit = unit.to_ascii_lowercase();
    // In jiff, a day has no fixed length.
    let (unit, factor) = if matches!(&*unit, "d" | "day" | "days") { ("h", 24) } else { (&*unit, 1) };
    let parse = |number: &str| SpanParser::new().parse_unsigned_duration(format!("{number}{unit}")).ok();
    // jiff's errors do not tell an unknown unit from a number with too many digits.
    parse("1").ok_or(DurationError::Syntax)?;
    parse(number).and_then(|value| value.checked_mul(factor)).ok_or(DurationError::Overflow)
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
            ("0.5d", 43_200_000),
            ("1h30m", 5_400_000),
            ("1m 30s 5ms", 90_005),
            ("30 min", 1_800_000),
            ("1 Hour 2 SECONDS", 3_602_000),
            ("30s 1.5m", 120_000),
            ("2000 micros", 2),
            ("PT30M", 1_800_000),
            ("P1DT0.5S", 86_400_500),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text:?}");
        }
        assert_eq!(parse("18446744073709551615s"), Ok(Duration::from_secs(u64::MAX)));
    }

    #[test]
    fn malformed_text_is_a_syntax_error() {
        for text in [
            "", " ", "5", "s", "-1s", "+1s", "1h30", "1 5s", "1.s", ".5s", "1,5s", "1M", "1w", "1,000s",
            "1s ago", "P1M", "PT", "PT0", "1e3s", "1:30:00", "5s!",
        ] {
            assert_eq!(parse(text), Err(DurationError::Syntax), "{text:?}");
        }
    }

    #[test]
    fn overflow_is_reported() {
        for text in [
            "18446744073709551616ms",
            "18446744073709551616s",
            "18446744073709551615m",
            "0.0000000001s",
            "99999999999999999999.5d",
            "18446744073709551615s 1000ms",
        ] {
            assert_eq!(parse(text), Err(DurationError::Overflow), "{text:?}");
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
            for millis in [0, unit, 90 * unit, u64::MAX / unit * unit] {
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
