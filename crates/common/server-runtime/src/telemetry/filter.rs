//! Normalizes `log.level`. The filter syntax reads any unknown word as a target and then drops all other events.

/// Targets that are a single word. All others contain `_` or `::`.
const ONE_WORD_TARGETS: [&str; 18] = [
    "audit",
    "connections",
    "consensus",
    "coordinator",
    "dispatcher",
    "jobmaster",
    "metastored",
    "records",
    "replica",
    "syntax",
    "openraft",
    "sled",
    "axum",
    "h2",
    "hyper",
    "reqwest",
    "tonic",
    "tower",
];

/// Returns the directives of `text` in the filter's syntax. Targets that it does not name log warnings and errors.
pub(super) fn directives(text: &str) -> Result<String, String> {
    let mut directives = Vec::new();
    let mut has_default = false;
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        let unknown = |word| format!("unknown level {word:?}; use error, warn, info, debug, trace or off");
        directives.push(match (directive.rsplit_once('='), level(directive)) {
            // Span filters have a syntax of their own.
            _ if directive.contains(['[', ']']) => directive.to_owned(),
            (Some((target, word)), _) => {
                let word = word.trim();
                format!("{}={}", target.trim().replace('-', "_"), level(word).ok_or_else(|| unknown(word))?)
            }
            (None, Some(level)) => {
                has_default = true;
                level.to_owned()
            }
            (None, None) if is_target(directive) => directive.to_owned(),
            (None, None) => return Err(unknown(directive)),
        });
    }
    if !has_default {
        directives.insert(0, "warn".to_owned());
    }
    Ok(directives.join(","))
}

/// Keeps the audit log on at a quiet level, unless the directives name it or turn all logging off.
pub(super) fn with_audit(directives: String) -> String {
    let is_decided =
        directives == "off" || directives.split(',').any(|directive| directive.starts_with("audit"));
    if is_decided { directives } else { directives + ",audit=info" }
}

fn is_target(word: &str) -> bool {
    let is_module_path =
        word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_:".contains(c));
    ONE_WORD_TARGETS.contains(&word) || (is_module_path && (word.contains('_') || word.contains("::")))
}

fn level(word: &str) -> Option<&'static str> {
    Some(match word.to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => "off",
        "error" | "err" | "fatal" | "critical" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "3" => "info",
        "debug" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
}
