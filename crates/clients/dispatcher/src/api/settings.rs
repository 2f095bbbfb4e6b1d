//! Formats configuration entries for Flink's responses.

use serde_json::{Value, json};

/// Formats settings as Flink's list of keys and values.
pub(crate) fn pairs<'a>(settings: impl Iterator<Item = (&'a str, &'a str)>) -> Value {
    settings.map(|(key, value)| json!({ "key": key, "value": value })).collect()
}
