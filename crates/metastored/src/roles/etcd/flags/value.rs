//! Validates and parses flag values in the syntax of Go's flag package.

use std::time::Duration;

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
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
    pub fn expected(self) -> String {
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
    pub fn implied_value(self) -> Option<&'static str> {
        match self {
            Self::Switch | Self::Ignored => Some("true"),
            Self::Number | Self::Signed | Self::Time | Self::Text | Self::OneOf(_) => None,
        }
    }

    /// True if `value` is valid for this type.
    pub fn fits(self, value: &str) -> bool {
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
    pub fn same(self, one: &str, other: &str) -> bool {
        match self {
            Self::Switch => switch(one) == switch(other),
            Self::Number | Self::Signed => one.parse::<i128>().ok() == other.parse::<i128>().ok(),
            Self::Time => time(one) == time(other),
            Self::Text | Self::Ignored | Self::OneOf(_) => one == other,
        }
    }
}

/// Parses a boolean in any of Go's spellings.
pub fn switch(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a Go duration: a sequence of numbers with units. Negative durations are rejected.
pub fn time(value: &str) -> Option<Duration> {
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
    fn equal_values_are_equal_however_they_are_written() {
        assert!(ValueKind::Time.same("60s", "1m") && !ValueKind::Time.same("61s", "1m"));
        assert!(ValueKind::Switch.same("F", "false") && ValueKind::Number.same("010", "10"));
        assert!(!ValueKind::OneOf(&["a", "b"]).fits("c"));
    }
}
