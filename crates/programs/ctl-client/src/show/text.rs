//! Formats values as text: escapes control characters, and abbreviates durations and sizes.

use indicatif::BinaryBytes;

/// Replaces control characters other than newlines with escapes such as `\u{1b}`, so that a terminal does not interpret
/// them.
pub fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c != '\n' {
            plain.extend(c.escape_default());
        } else {
            plain.push(c);
        }
    }
    plain
}

/// Like [`plain`], but also replaces newlines and tabs with spaces.
pub fn one_line(text: &str) -> String {
    plain(&text.replace(['\n', '\t'], " "))
}

/// Returns this machine's time, or after `Client::sync_clock` the cluster's, in milliseconds since the epoch.
pub fn now_ms() -> u64 {
    cluster_clock::now_ms()
}

/// Formats the time since `at_ms` in whole seconds, as [`span`] does. A time in the future is `0s`.
pub fn age(at_ms: u64) -> String {
    span(now_ms().saturating_sub(at_ms) / 1000 * 1000)
}

/// Formats a duration in at most two units and without spaces, such as `850ms`, `45s`, `3m12s` or `2d3h`.
pub fn span(ms: u64) -> String {
    const UNITS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let Some(first) = UNITS.iter().position(|(_, unit)| ms >= *unit) else {
        return if ms == 0 { "0s".to_owned() } else { format!("{ms}ms") };
    };
    let (name, unit) = UNITS[first];
    match UNITS.get(first + 1).map(|(name, smaller)| (name, ms % unit / smaller)) {
        Some((smaller, rest)) if rest > 0 => format!("{}{name}{rest}{smaller}", ms / unit),
        _ => format!("{}{name}", ms / unit),
    }
}

/// Formats a size with a binary unit, such as `1.50 KiB`.
pub fn size(bytes: u64) -> String {
    BinaryBytes(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(plain("a\u{1b}[2Jb\0\u{9b}\r\nc"), "a\\u{1b}[2Jb\\u{0}\\u{9b}\\r\nc");
        assert_eq!(one_line("a\tb\nc\u{7f} \u{f6}"), "a b c\\u{7f} \u{f6}");
    }

    #[test]
    fn durations_have_at_most_two_units() {
        let spans = [0, 850, 45_900, 192_000, 18_000_000, 18_059_000, 183_660_000].map(span);
        assert_eq!(spans, ["0s", "850ms", "45s", "3m12s", "5h", "5h", "2d3h"]);
        assert_eq!(age(u64::MAX), "0s");
        assert_eq!(age(now_ms() - 183_660_000), "2d3h");
    }

    #[test]
    fn sizes_have_binary_units() {
        assert_eq!([0, 1023, 1536, 3 << 30].map(size), ["0 B", "1023 B", "1.50 KiB", "3.00 GiB"]);
    }
}
