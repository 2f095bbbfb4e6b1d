//! Prints named values and blocks of text.

use std::{collections::BTreeMap, io};

use ctl_client::show::{self, Tone};
use serde_json::Value;

/// Prints the fields `names` of an object as `name: value`, and omits those that are null or empty. Scripts match these
/// lines, so the values are not aligned.
pub(crate) fn print_fields(object: &Value, names: &[&str]) -> io::Result<()> {
    for name in names {
        let text = text_of(&object[name]);
        if !text.is_empty() {
            show::line(format_args!("{name}: {}", show::one_line(text.trim_end())))?;
        }
    }
    Ok(())
}

/// Returns each entry as `KEY=VALUE`.
pub(crate) fn pairs(map: &BTreeMap<String, String>) -> Vec<String> {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

/// Formats a scalar without quotes, and a list with commas.
fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(", "),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Prints a program's text, indented. Tabs become spaces, so that a stack trace keeps its form.
pub(crate) fn print_indented<'a>(mut lines: impl Iterator<Item = &'a str>) -> io::Result<()> {
    lines.try_for_each(|line| show::line(format!("  {}", line.replace('\t', "    ")).trim_end()))
}

/// Prints the section with a run's script or with the `error` of reading it, or nothing for a JAR.
pub(crate) fn print_script(text: Option<&str>, error: Option<&str>) -> io::Result<()> {
    if text.or(error).is_none() {
        return Ok(());
    }
    let rest = error.map(|error| format!(" is not available: {}", show::one_line(error)));
    show::toned_line("\n", Some(Tone::Strong), "Script", rest.unwrap_or_default())?;
    print_indented(text.unwrap_or_default().lines())
}
