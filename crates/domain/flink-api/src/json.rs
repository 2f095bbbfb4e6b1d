//! Parses JSON so that a number keeps its spelling where a string is expected.
//!
//! As a float, `1.10` would reach the program as `1.1`, and two long trigger ids would round to the same one.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

/// Scalars of a run request are at most this deep: in a list or map in a field.
const DEPTH: usize = 2;

/// Parses `text`. Every number that is not a 64-bit integer becomes a string of its literal text.
pub fn with_literal_numbers(text: &[u8]) -> serde_json::Result<Value> {
    convert(serde_json::from_slice(text)?, DEPTH)
}

fn convert(raw: &RawValue, depth: usize) -> serde_json::Result<Value> {
    let text = raw.get();
    if depth > 0 && text.starts_with('{') {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
        return fields.into_iter().map(|(name, raw)| Ok((name, convert(raw, depth - 1)?))).collect();
    }
    if depth > 0 && text.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(text)?;
        return items.into_iter().map(|raw| convert(raw, depth - 1)).collect();
    }
    let value: Value = serde_json::from_str(text)?;
    Ok(if value.is_f64() { text.into() } else { value })
}
