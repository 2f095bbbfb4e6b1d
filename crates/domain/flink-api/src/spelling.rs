//! Suggests the known name that a misspelt field, parameter or key probably means.

/// How much of an unknown name is compared and shown. A request can have one of a megabyte.
const NAME_CHARS: usize = 100;

/// Returns the error for a field or a parameter (`kind`) that is not `known`.
pub fn unknown_name(kind: &str, name: &str, known: &[&str]) -> String {
    let mut shown: String = name.chars().take(NAME_CHARS).collect();
    if shown.len() < name.len() {
        shown += "...";
    }
    format!("unknown {kind} {shown:?}; did you mean {:?}?", nearest(name, known))
}

/// Returns the known name that is most similar to `name`.
pub fn nearest<'a>(name: &str, known: &[&'a str]) -> &'a str {
    let name: String = name.chars().take(NAME_CHARS).map(|c| c.to_ascii_lowercase()).collect();
    let likeness = |candidate: &str| strsim::jaro_winkler(&name, &candidate.to_ascii_lowercase());
    known.iter().copied().max_by(|a, b| likeness(a).total_cmp(&likeness(b))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_unknown_name_is_shortened() {
        let error = unknown_name("field", &"é".repeat(450_000), &["a"]);
        assert_eq!(error, format!("unknown field \"{}...\"; did you mean \"a\"?", "é".repeat(100)));
    }
}
