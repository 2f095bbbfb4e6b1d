//! Finds what a script refers to, and turns that into settings of its job, from which the plugin takes the values.
//!
//! As settings, a script's secrets are authorized, sealed and hidden like any other. Its due time is filled in by the
//! schedule like that of any other setting.

use std::collections::BTreeMap;

use flink_api::jar::Script;
use records::record::SECRET_REFERENCE;
use records::{Rejection, schedules, secrets};

/// Returns the settings that a script needs. An error starts with the line.
pub(super) fn settings_of(script: Script, text: &str) -> Result<BTreeMap<String, String>, String> {
    let text = without_comments(script, text);
    let (mut settings, prefix) = (BTreeMap::new(), Script::SETTINGS_PREFIX);
    for (at, _) in text.match_indices(SECRET_REFERENCE) {
        let at_line = |reason: &str| format!("line {}: {reason}", text[..at].matches('\n').count() + 1);
        if script != Script::Sql {
            return Err(at_line("a Python program cannot refer to a secret: use secretEnv or secretFiles"));
        }
        let name = text[at + SECRET_REFERENCE.len()..].split_once('}').map_or("", |(name, _)| name);
        secrets::check_name(name).map_err(|rejection: Rejection| at_line(&rejection.text))?;
        settings.insert(format!("{prefix}secret.{name}"), format!("{SECRET_REFERENCE}{name}}}"));
    }
    for name in schedules::PLACEHOLDERS.iter().filter(|_| script == Script::Sql) {
        let placeholder = format!("${{{name}}}");
        if text.contains(&placeholder) {
            settings.insert(format!("{prefix}{name}"), placeholder);
        }
    }
    Ok(settings)
}

/// Keeps the line breaks. In SQL, it must agree with `Token` of the plugin.
pub(super) fn without_comments(script: Script, mut text: &str) -> String {
    if script != Script::Sql {
        return text
            .lines()
            .map(|line| if line.trim_start().starts_with('#') { "" } else { line })
            .collect::<Vec<_>>()
            .join("\n");
    }
    let mut kept = String::new();
    while let Some(first) = text.chars().next() {
        let through = |start: usize, close: &str| {
            text[start..].find(close).map_or(text.len(), |at| start + at + close.len())
        };
        let (end, is_comment) = match first {
            '\'' | '"' | '`' => (through(1, &text[..1]), false),
            _ if text.starts_with("--") || (text.starts_with("//") && !is_in_value(&kept)) => {
                (text.find(['\r', '\n']).unwrap_or(text.len()), true)
            }
            _ if text.starts_with("/*") && !text.starts_with("/*+") => (through(2, "*/"), true),
            _ if text.starts_with("*/") => (2, false),
            _ => (first.len_utf8(), false),
        };
        kept.extend(text[..end].chars().filter(|character| !is_comment || *character == '\n'));
        text = &text[end..];
    }
    kept
}

/// True if two slashes after this text are part of a URL, which a `SET` can have without quotes.
fn is_in_value(before: &str) -> bool {
    before.ends_with(|last: char| !last.is_whitespace() && !";,()'`".contains(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> Vec<String> {
        settings_of(Script::Sql, text)
            .unwrap()
            .into_keys()
            .map(|key| key.replace(Script::SETTINGS_PREFIX, ""))
            .collect()
    }

    #[test]
    fn references_count_in_options_and_hints_but_not_in_comments() {
        let script = "-- it's '${secret:a}'\n// ${secret:b}\n/* ${secret:c} ${time} */ \
                      ('x' = 'é--${secret:d} ${date}') /*+ OPTIONS('y' = '/* ${secret:e}') */";
        assert_eq!(keys(script), ["date", "secret.d", "secret.e"]);
    }

    #[test]
    fn a_reference_that_would_stay_text_is_rejected_with_its_line() {
        for text in ["/* a\n */ '${secret:}'", "\n'${secret:a b}'", "\n'${secret:a'"] {
            assert!(
                settings_of(Script::Sql, text).unwrap_err().starts_with("line 2: the name of a secret"),
                "{text}"
            );
        }
        let error = settings_of(Script::Python, "# ${secret:a}\npassword = '${secret:a}'").unwrap_err();
        assert!(error.starts_with("line 2: a Python program cannot"), "{error}");
    }
}
