//! Formats times, sizes and raw bytes for display. Times are in UTC, as in logs.

use maud::{Html, html};
pub(in crate::console) use records::record::approximate_size as bytes;
use records::time::rfc3339;

/// Formats a duration with at most two units.
pub(in crate::console) fn duration(ms: u64) -> String {
    let (seconds, minutes, hours) = (ms / 1000, ms / 60_000, ms / 3_600_000);
    match seconds {
        0 => format!("{ms} ms"),
        1..10 => format!("{seconds}.{} s", ms % 1000 / 100),
        10..60 => format!("{seconds} s"),
        60..3600 => format!("{minutes} min {} s", seconds % 60),
        3600..86_400 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} d {} h", hours / 24, hours % 24),
    }
}

/// Renders an age, with the exact time as its tooltip.
pub(in crate::console) fn ago(at_ms: u64, now_ms: u64) -> Html {
    let age = match now_ms.saturating_sub(at_ms) / 1000 {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds @ 3600..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    };
    html! { time datetime=(rfc3339(at_ms)) title=(utc(at_ms)) { (age) " ago" } }
}

pub(in crate::console) fn utc(at_ms: u64) -> String {
    rfc3339(at_ms).replace('T', " ").replace('Z', " UTC")
}

/// Formats a count with thousands separators.
pub(in crate::console) fn number(count: u64) -> String {
    match count {
        0..1000 => count.to_string(),
        _ => format!("{},{:03}", number(count / 1000), count % 1000),
    }
}

/// Formats a rate or a count for comparison at a glance, such as `0.25`, `912` or `41.2k`.
pub(in crate::console) fn compact(mut value: f64) -> String {
    let mut prefix = "";
    for next in ["k", "M", "G", "T", "P", "E"] {
        if value >= 999.5 {
            (value, prefix) = (value / 1000.0, next);
        }
    }
    let scale = match value {
        ..1.0 => 100.0,
        ..100.0 => 10.0,
        _ => 1.0,
    };
    format!("{}{prefix}", (value * scale).round() / scale)
}

/// Formats a share from 0 to 1.
pub(in crate::console) fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

/// Formats a count with a regular noun.
pub(in crate::console) fn count(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(count as u64), if count == 1 { "" } else { "s" })
}

/// Shows bytes as text. It writes `\xNN` for invalid UTF-8, for characters that change the writing direction, and for
/// control characters other than those in `kept`.
pub(in crate::console) fn printable(bytes: &[u8], kept: &[char]) -> String {
    let escape =
        |bytes: &[u8]| bytes.iter().fold(String::new(), |text, byte| text + &format!("\\x{byte:02x}"));
    let is_hidden =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match is_hidden(c) && !kept.contains(&c) {
                true => text += &escape(c.to_string().as_bytes()),
                false => text.push(c),
            }
        }
        text += &escape(chunk.invalid());
    }
    text
}

/// Shows a key so that [`parse_key`] returns its bytes.
pub(in crate::console) fn key_text(key: &[u8]) -> String {
    key.split(|byte| *byte == b'\\').map(|part| printable(part, &[])).collect::<Vec<_>>().join(r"\x5c")
}

/// Reads a key in which `\xNN` stands for one byte.
pub(in crate::console) fn parse_key(mut text: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    while let Some(first) = text.first() {
        let escaped = text.strip_prefix(br"\x").and_then(|rest| hex::decode(rest.get(..2)?).ok()?.pop());
        key.push(escaped.unwrap_or(*first));
        text = &text[if escaped.is_some() { 4 } else { 1 }..];
    }
    key
}

/// Indents a JSON text and changes nothing else, whereas parsing it would round numbers and reorder fields.
pub(in crate::console) fn indented(json: &str) -> String {
    let (mut text, mut depth, mut is_in_string, mut is_escaped) = (String::new(), 0, false, false);
    let line = |depth: usize| format!("\n{}", "  ".repeat(depth));
    for c in json.chars() {
        if is_in_string {
            (is_in_string, is_escaped) = (c != '"' || is_escaped, c == '\\' && !is_escaped);
            text.push(c);
            continue;
        }
        is_in_string = c == '"';
        match c {
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            _ => {}
        }
        match c {
            '{' | '[' | ',' => text += &format!("{c}{}", line(depth)),
            '}' | ']' if text.trim_end().ends_with(['{', '[']) => text = format!("{}{c}", text.trim_end()),
            '}' | ']' => text += &format!("{}{c}", line(depth)),
            ':' => text += ": ",
            _ if c.is_whitespace() => {}
            _ => text.push(c),
        }
    }
    text
}

/// Joins arguments so that `splitArguments` of the submit form, or a shell, splits them into the same list.
/// The form has no backslash escapes, so it would misread a shell library's quoting.
pub(in crate::console) fn quoted(arguments: &[String]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@%+".contains(c);
    let quote = |argument: &String| match !argument.is_empty() && argument.chars().all(is_plain) {
        true => argument.clone(),
        false => format!("'{}'", argument.replace('\'', r#"'"'"'"#)),
    };
    arguments.iter().map(quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_change_their_unit_at_its_boundary() {
        let durations = [999, 1_250, 59_999, 60_000, 3_600_000, 90_000_000].map(duration);
        assert_eq!(durations, ["999 ms", "1.2 s", "59 s", "1 min 0 s", "1 h 0 min", "1 d 1 h"]);
        assert_eq!([0, 1023, 1024, 3 << 29].map(bytes), ["0 B", "1023 B", "1.0 KiB", "1.5 GiB"]);
        assert_eq!([999, 1000, 1_002_003].map(number), ["999", "1,000", "1,002,003"]);
        let rates = [0.0, 0.254, 12.34, 999.4, 999.5, 41_230.0, 2e6].map(compact);
        assert_eq!(rates, ["0", "0.25", "12.3", "999", "1k", "41.2k", "2M"]);
    }

    #[test]
    fn raw_bytes_and_arguments_are_unambiguous() {
        assert_eq!(printable(b"a\xff\x00\n\xc3\xa9", &['\n']), "a\\xff\\x00\n\u{e9}");
        assert_eq!(printable("\u{202e}abc".as_bytes(), &[]), r"\xe2\x80\xaeabc");
        let key: Vec<u8> = (0..=255).chain(*br"\xff").collect();
        assert_eq!(parse_key(key_text(&key).as_bytes()), key);
        let json = indented(r#"{"z":1.10, "a":[],"z":"\\\",{"}"#);
        assert_eq!(json, "{\n  \"z\": 1.10,\n  \"a\": [],\n  \"z\": \"\\\\\\\",{\"\n}");
        assert_eq!(quoted(&["-x=1", "", "a b", "it's"].map(String::from)), r#"-x=1 '' 'a b' 'it'"'"'s'"#);
    }
}
