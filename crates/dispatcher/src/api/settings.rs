//! Formats configuration entries for Flink's responses.

use serde_json::{Value, json};

/// Settings as Flink lists them.
pub fn pairs<'a>(settings: impl Iterator<Item = (&'a str, &'a str)>) -> Value {
    settings.map(|(key, value)| json!({ "key": key, "value": value })).collect()
}
