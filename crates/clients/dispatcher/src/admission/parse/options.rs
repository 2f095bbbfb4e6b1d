//! Reads a run's options as [`RunOptions::definitions`] describes them, so a new option needs no line here.

use std::collections::BTreeMap;

use flink_api::RestError;
use flink_api::coerce::{self, Mismatch};
use records::record::{OptionDefinition, OptionKind, RunOptions};
use serde_json::{Value, json};
use syntax::duration;

use crate::error::bad_request;

/// Reads every option besides the `labels`, for which a query and a body have their own syntax. Any value may be text, as in a
/// query. The options' limits are not checked.
pub(super) fn read(
    labels: BTreeMap<String, String>,
    value_of: &dyn Fn(&str) -> Option<Value>,
) -> Result<RunOptions, RestError> {
    let mut options = RunOptions { labels, ..RunOptions::default() };
    for option in RunOptions::definitions().iter().filter(|option| option.name != "labels") {
        if let Some(value) = value_of(&option.name) {
            set(&mut options, option, value)
                .map_err(|reason| bad_request(format!("{}: {reason}", option.name)))?;
        }
    }
    Ok(options)
}

fn set(options: &mut RunOptions, option: &OptionDefinition, value: Value) -> Result<(), String> {
    // As a JSON number, 1.20 would be 1.2.
    if option.name == "flinkVersion" && value.is_number() {
        return Err("expected text such as \"1.20\", found a number".to_owned());
    }
    let value = coerced(option.kind, value)
        .map_err(|Mismatch { expected, found }| format!("expected {expected}, found {found}"))?;
    let Some(value) = value else { return Ok(()) };
    // Two options have more specific errors in the REST API than their types give.
    match (option.name.as_str(), value.as_str()) {
        ("timeLimit", Some(text)) => {
            options.time_limit = Some(duration::parse(text).map_err(|error| error.to_string())?.into());
            Ok(())
        }
        ("priority", _) => {
            options.set(option, value).map_err(|_| "expected a whole number from 1 to 100".to_owned())
        }
        _ => options.set(option, value),
    }
}

/// Converts a value to text, or to a list or a map of texts. Returns `None` for an empty value.
fn coerced(kind: OptionKind, value: Value) -> Result<Option<Value>, Mismatch> {
    match kind {
        OptionKind::Text | OptionKind::WholeNumber | OptionKind::Boolean => {
            let text = coerce::string(&value)?;
            Ok(text.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(Value::from))
        }
        OptionKind::List => {
            let list = match value {
                Value::String(text) if text.starts_with('[') => {
                    serde_json::from_str(&text).unwrap_or(text.into())
                }
                Value::String(text) => text.split(',').map(str::trim).collect(),
                other => other,
            };
            Ok(coerce::strings(&list)?.map(Value::from))
        }
        OptionKind::Map => {
            let parsed = value.as_str().and_then(|text| serde_json::from_str(text).ok());
            Ok(coerce::string_map(parsed.as_ref().unwrap_or(&value))?.map(|map| json!(map)))
        }
    }
}
