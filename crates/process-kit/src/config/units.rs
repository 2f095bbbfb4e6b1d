//! Parses durations in the spellings that Flink, the JVM and Kubernetes use.

use std::time::Duration;

use meta_types::duration::{self, DurationError};

/// Parses a duration such as `500ms`, `1m30s`, `1 min` or `2 Hours`.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let characters: Vec<char> = text.chars().collect();
    let words = characters.chunk_by(|a, b| a.is_alphabetic() == b.is_alphabetic());
    duration::parse(&words.map(|word| short_unit(word.iter().collect())).collect::<String>())
}

fn short_unit(word: String) -> String {
    let unit = match word.to_ascii_lowercase().as_str() {
        "ms" | "msec" | "milli" | "millis" | "millisecond" | "milliseconds" => "ms",
        "s" | "sec" | "secs" | "second" | "seconds" => "s",
        // Not `M`, which may be a month.
        "min" | "mins" | "minute" | "minutes" => "m",
        "h" | "hr" | "hrs" | "hour" | "hours" => "h",
        "d" | "day" | "days" => "d",
        _ => return word,
    };
    unit.to_owned()
}
