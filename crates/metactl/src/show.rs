//! Writes to stdout: tables, lines of text, JSON and raw bytes.
//!
//! No other module writes to stdout. These functions return an error on a closed pipe, where `println!` would panic,
//! and `exit` turns that into a silent exit. Tables and lines escape control characters, so that text from records
//! cannot control the terminal.

use std::fmt::Display;
use std::io::{self, Write};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use meta_api::pb::{etcdserverpb as pb, mvccpb};
pub use records::time::rfc3339 as time;
use serde_json::{Value, json};

use crate::cli::Globals;
use crate::exit::{CommandResult, OK};

/// Prints a table with upper-case column names. An empty cell is `-`, and numbers and flags contain no spaces, so that
/// scripts can split the columns at whitespace.
pub fn table(columns: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let cell = |text: &str| if text.is_empty() { "-".to_owned() } else { one_line(text) };
    let head: Vec<_> = columns.iter().map(|column| column.to_uppercase()).collect();
    let lines: Vec<Vec<String>> = std::iter::once(head)
        .chain(rows.iter().map(|row| row.iter().map(|text| cell(text)).collect()))
        .collect();
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<_> = (0..columns.len()).map(width).collect();
    let mut out = io::stdout().lock();
    for line in &lines {
        let padded: Vec<_> = line.iter().zip(&widths).map(|(text, width)| format!("{text:width$}")).collect();
        writeln!(out, "{}", padded.join("  ").trim_end())?;
    }
    Ok(())
}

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

/// Prints a line, with control characters escaped.
pub fn line(text: impl Display) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{}", plain(&text.to_string()))
}

/// Prints the confirmation of a change, as a line or as `{"done": ...}`.
pub fn done(globals: &Globals, message: String) -> CommandResult {
    if globals.json() {
        json_line(&json!({ "done": message }))?;
    } else {
        line(message)?;
    }
    Ok(OK)
}

/// Prints one name per line, or a JSON object with the list in the field `of`.
pub fn names(globals: &Globals, of: &str, names: &[String]) -> CommandResult {
    if globals.json() {
        json_line(&json!({ of: names }))?;
    } else {
        names.iter().try_for_each(line)?;
    }
    Ok(OK)
}

/// Prints one JSON value on one line.
pub fn json_line(value: &Value) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{value}")
}

/// Prints raw bytes and a newline.
pub fn bytes_line(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.write_all(b"\n")
}

/// Encodes bytes as etcdctl's JSON output does.
pub fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// The wall clock, in milliseconds since the epoch.
pub fn now_ms() -> u64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a response header to etcdctl's JSON format.
pub fn header(header: Option<&pb::ResponseHeader>) -> Value {
    header.map_or(Value::Null, |header| {
        json!({
            "cluster_id": header.cluster_id,
            "member_id": header.member_id,
            "revision": header.revision,
            "raft_term": header.raft_term,
        })
    })
}

/// Converts a key-value pair to etcdctl's JSON format, which omits a lease of 0.
pub fn key_value(kv: &mvccpb::KeyValue) -> Value {
    let mut out = json!({
        "key": base64(&kv.key),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "value": base64(&kv.value),
    });
    if kv.lease != 0 {
        out["lease"] = json!(kv.lease);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_records_hold_does_not_steer_the_terminal() {
        assert_eq!(plain("a\u{1b}[2Jb\0\u{9b}\r\nc"), "a\\u{1b}[2Jb\\u{0}\\u{9b}\\r\nc");
        assert_eq!(one_line("a\tb\nc\u{7f} \u{f6}"), "a b c\\u{7f} \u{f6}");
    }
}
