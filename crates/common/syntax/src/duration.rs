//! Parses the durations that users write in config values, job files, `metactl` flags and REST parameters.
//!
//! Two other syntaxes are fixed by compatibility and have their own parsers: Go's for etcd's flags, and Flink's for
//! restart strategies, in which a number alone is milliseconds.

use std::time::Duration;

use humantime::DurationError as Humantime;

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number or a unit is missing or malformed.
    #[error("expected a number and a unit (ms, s, m, h, d), such as 500ms, 5s, 1h30m or 7d")]
    Syntax,
    /// The value does not fit in a [`Duration`].
    #[error("the value is too large")]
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
    let terms = iso_terms(text.trim());
    let mut rest = terms.as_deref().unwrap_or(text.trim());
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    // humantime can add the terms itself, but it panics if a carry overflows the seconds.
    let mut total = Duration::ZERO;
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).ok_or(DurationError::Syntax)?);
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        total = total.checked_add(term(number.trim(), unit)?).ok_or(DurationError::Overflow)?;
        if tail.is_empty() {
            return Ok(total);
        }
        rest = tail;
    }
}

/// Formats a duration in the largest unit that divides its milliseconds, such as `90m`.
pub fn format(duration: Duration) -> String {
    const MILLIS: [(&str, u64); 5] =
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
    crate::size::in_largest_unit(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX), &MILLIS)
}

/// Rewrites ISO 8601's `P1DT30M` as `1d30m`. Before the `T`, an `M` would be a month.
fn iso_terms(text: &str) -> Option<String> {
    let text = text.strip_prefix(['P', 'p'])?.to_ascii_lowercase();
    let (days, time) = text.split_once('t').unwrap_or((&text, ""));
    let has_only_days = days.is_empty() || days.strip_suffix('d')?.parse::<u64>().is_ok();
    (has_only_days && text.ends_with(['d', 'h', 'm', 's'])).then(|| format!("{days}{time}"))
}

/// Returns humantime's name of a unit.
fn short_unit(unit: &str) -> Option<&'static str> {
    Some(match unit.to_ascii_lowercase().as_str() {
        "ns" | "nano" | "nanos" | "nanosecond" | "nanoseconds" => "ns",
        "\u{b5}s" | "micro" | "micros" | "microsecond" | "microseconds" => "us",
        "ms" | "msec" | "milli" | "millis" | "millisecond" | "milliseconds" => "ms",
        "s" | "sec" | "secs" | "second" | "seconds" => "s",
        // `M` is a minute in Flink, and a month elsewhere.
        "m" | "min" | "mins" | "minute" | "minutes" if unit != "M" => "m",
        "h" | "hr" | "hrs" | "hour" | "hours" => "h",
        "d" | "day" | "days" => "d",
        _ => return None,
    })
}

fn term(number: &str, name: &str) -> Result<Duration, DurationError> {
    // humantime would read `1 5s` as 15 seconds.
    let unit =
        short_unit(name).filter(|_| !number.contains(char::is_whitespace)).ok_or(DurationError::Syntax)?;
    match humantime::parse_duration(&format!("{number}{unit}")) {
        Ok(value) if value.subsec_nanos().is_multiple_of(1_000_000) => Ok(value),
        Ok(_) => Err(DurationError::Precision),
        Err(Humantime::NumberOverflow) => match number.split_once('.') {
            // humantime reports an inexact fraction as an overflow too.
            Some((whole, _)) => term(whole, name).and(Err(DurationError::Precision)),
            // It counts milliseconds in 64-bit nanoseconds, which end after 584 years.
            None if unit == "ms" => {
                number.parse().map(Duration::from_millis).or(Err(DurationError::Overflow))
            }
            None => Err(DurationError::Overflow),
        },
        Err(_) => Err(DurationError::Syntax),
    }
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
            "", " ", "5", "s", "-1s", "+1s", "1h30", "1 5s", "1.s", ".5s", "1,5s", "1M", "1w", "5us", "P1M",
            "PT", "PT0", "1e3s", "5s!",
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
            "99999999999999999999.5d",
            "18446744073709551615s 1000ms",
        ] {
            assert_eq!(parse(text), Err(DurationError::Overflow), "{text:?}");
        }
    }

    #[test]
    fn fractions_are_never_rounded() {
        for text in ["0.5ms", "5µs", "1.0001s", "0.0000000001s", "0.0001h"] {
            assert_eq!(parse(text), Err(DurationError::Precision), "{text:?}");
        }
    }
}
