//! Validates and parses flag values in the syntax of Go's flag package.

use std::time::Duration;

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueKind {
    /// true or false; the flag alone means true.
    Switch,
    /// A whole number, 0 or more.
    Number,
    /// A whole number of either sign.
    Signed,
    /// A duration such as 1h30m.
    Time,
    /// Any string.
    Text,
    /// One of the listed strings.
    OneOf(&'static [&'static str]),
    /// No value, or any value after `=`.
    Ignored,
}

/// The units of a duration, with their lengths in nanoseconds.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("μs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3600e9)];

impl ValueKind {
    /// Describes the valid values as a noun phrase, for error messages.
    pub(crate) fn expected(self) -> String {
        match self {
            Self::Switch => "true or false".to_owned(),
            Self::Number => "a whole number".to_owned(),
            Self::Signed => "a whole number, which may be negative".to_owned(),
            Self::Time => "a duration such as 300ms, 10s or 1h30m".to_owned(),
            Self::Text | Self::Ignored => "a string".to_owned(),
            Self::OneOf(choices) => format!("one of {}", choices.join(", ")),
        }
    }

    /// The value of a flag that is given without one; `None` if a value is required.
    pub(crate) fn implied_value(self) -> Option<&'static str> {
        match self {
            Self::Switch | Self::Ignored => Some("true"),
            Self::Number | Self::Signed | Self::Time | Self::Text | Self::OneOf(_) => None,
        }
    }

    /// Writes a whole number in decimal, and a negative duration as 0, which has the same effect in etcd.
    pub(crate) fn normalize(self, value: &str) -> String {
        let normal = match self {
            Self::Number | Self::Signed => integer(value).map(|number| number.to_string()),
            Self::Time => value.strip_prefix('-').and_then(time).map(|_| "0".to_owned()),
            Self::Switch | Self::Text | Self::OneOf(_) | Self::Ignored => None,
        };
        normal.unwrap_or_else(|| value.to_owned())
    }

    /// True if `value` is valid for this type.
    pub(crate) fn fits(self, value: &str) -> bool {
        match self {
            Self::Switch => switch(value).is_some(),
            Self::Number => value.parse::<u64>().is_ok(),
            Self::Signed => value.parse::<i64>().is_ok(),
            Self::Time => time(value).is_some(),
            Self::Text | Self::Ignored => true,
            Self::OneOf(choices) => choices.contains(&value),
        }
    }

    /// True if both strings denote the same value.
    pub(crate) fn same(self, one: &str, other: &str) -> bool {
        match self {
            Self::Switch => switch(one) == switch(other),
            Self::Number | Self::Signed => one.parse::<i128>().ok() == other.parse::<i128>().ok(),
            Self::Time => time(one) == time(other),
            Self::Text | Self::Ignored | Self::OneOf(_) => one == other,
        }
    }
}

/// Parses a boolean in any of Go's spellings.
pub(crate) fn switch(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a Go integer: decimal, or with the prefix `0x`, `0b`, `0o` or `0`, and with any underscores after a digit.
pub(crate) fn integer(value: &str) -> Option<i128> {
    let (sign, unsigned) = match value.strip_prefix('-') {
        Some(unsigned) => (-1, unsigned),
        None => (1, value.strip_prefix('+').unwrap_or(value)),
    };
    if !unsigned.starts_with(|first: char| first.is_ascii_digit()) || unsigned.contains('+') {
        return None;
    }
    let digits = unsigned.replace('_', "").to_ascii_lowercase();
    let mut prefixes = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)].into_iter();
    let prefixed =
        prefixes.find_map(|(prefix, radix)| u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok());
    Some(sign * i128::from(prefixed.or_else(|| digits.parse().ok())?))
}

/// Parses a Go duration: a sequence of numbers with units. Negative durations are rejected.
pub(crate) fn time(value: &str) -> Option<Duration> {
    if value == "0" {
        return Some(Duration::ZERO);
    }
    let (mut rest, mut nanos) = (value.strip_prefix('+').unwrap_or(value), 0.0);
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest[..digits].parse().ok()?;
        let end = rest[digits..]
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .map_or(rest.len(), |end| digits + end);
        nanos += number * UNITS.iter().find(|(unit, _)| *unit == &rest[digits..end])?.1;
        rest = &rest[end..];
    }
    Duration::try_from_secs_f64(nanos / 1e9).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_does() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("300ms", 300),
            ("10m", 600_000),
            ("1h30m", 5_400_000),
            ("1.5s", 1500),
            (".5s", 500),
        ] {
            assert_eq!(time(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "+", "10", "s", "5 s", "-5s", "1d", "1h30", "1e400s"] {
            assert_eq!(time(text), None, "{text:?}");
        }
    }

    #[test]
    fn integers_are_read_as_go_does() {
        for (text, number) in
            [("0", 0), ("+7", 7), ("-0x1F", -31), ("010", 8), ("0o10", 8), ("0b11", 3), ("1_000", 1000)]
        {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for text in ["", "-", "--1", "_1", "0x", "0x+1", "1e3", "1.0", "18446744073709551616"] {
            assert_eq!(integer(text), None, "{text:?}");
        }
    }

    #[test]
    fn equal_values_are_equal_however_they_are_written() {
        assert!(ValueKind::Time.same("60s", "1m") && !ValueKind::Time.same("61s", "1m"));
        assert!(ValueKind::Switch.same("F", "false") && ValueKind::Number.same("010", "10"));
        assert!(!ValueKind::OneOf(&["a", "b"]).fits("c"));
    }
}
