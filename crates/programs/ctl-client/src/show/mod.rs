//! Writes tables, lines of text, JSON and raw bytes to stdout, and progress to stderr.
//!
//! No other module writes to stdout. These functions return an error on a closed pipe, where `println!` would panic,
//! and `exit` turns that into a silent exit. Tables and lines escape control characters, so that text from records
//! cannot control the terminal.

mod batch;
mod progress;
mod report;
mod style;
mod table;
mod text;
mod watch;

use std::fmt::Display;
use std::io::{self, Write};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use etcd_api::pb::{etcdserverpb as pb, mvccpb};
pub use records::time::rfc3339 as time;
use serde::Serialize;
use serde_json::{Value, json};

use self::style::Terminal;
pub use self::{
    batch::at_once,
    progress::Progress,
    report::Report,
    style::Tone,
    table::Table,
    text::{age, now_ms, one_line, plain, size, span},
    watch::{Frame, Watch},
};
use crate::cli::Globals;
use crate::exit::{CommandResult, OK};

/// Prints a [`Table`] that has no optional columns.
pub fn table(columns: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    Table::new(columns, rows.to_vec()).print()
}

/// Prints `prefix`, `word` and `rest` as one line, with control characters escaped. On a terminal, `word` is coloured.
pub fn toned_line(
    prefix: impl Display,
    tone: Option<Tone>,
    word: impl Display,
    rest: impl Display,
) -> io::Result<()> {
    let [prefix, word, rest] =
        [prefix.to_string(), word.to_string(), rest.to_string()].map(|text| plain(&text));
    let word = Terminal::of_stdout().map(|terminal| terminal.paint(tone, &word)).unwrap_or(word);
    batch::write(format!("{prefix}{word}{rest}\n").as_bytes())
}

/// Prints a line, with control characters escaped.
pub fn line(text: impl Display) -> io::Result<()> {
    batch::write(format!("{}\n", plain(&text.to_string())).as_bytes())
}

/// Prints the result of a command, as one line or as JSON.
pub fn result(globals: &Globals, value: &impl Serialize, text: impl Display) -> CommandResult {
    if globals.json() {
        json_line(value)?;
    } else {
        line(text)?;
    }
    Ok(OK)
}

/// Prints the result of a command, as a table or as JSON.
pub fn rows(
    globals: &Globals,
    value: &impl Serialize,
    columns: &[&str],
    rows: &[Vec<String>],
) -> CommandResult {
    if globals.json() {
        json_line(value)?;
    } else {
        table(columns, rows)?;
    }
    Ok(OK)
}

/// Prints the confirmation of a change, as a line or as `{"done": ...}`.
pub fn done(globals: &Globals, message: String) -> CommandResult {
    result(globals, &json!({ "done": message }), &message)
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
pub fn json_line(value: &impl Serialize) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{}", json(value))
}

/// Converts a result to JSON.
pub fn json(value: &impl Serialize) -> Value {
    json!(value)
}

/// Returns the name that an enum value has in JSON.
pub fn word(value: &impl Serialize) -> String {
    json(value).as_str().unwrap_or_default().to_owned()
}

/// A time in milliseconds since the Unix epoch, which JSON shows as RFC 3339.
#[derive(Debug, Clone, Copy)]
pub struct Timestamp(pub u64);

impl Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&time(self.0))
    }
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
