//! Checks that docs/reference/error-codes.md lists every error code and failure cause in the source.

use std::collections::BTreeSet;
use std::path::Path;

const PAGE: &str = include_str!("../../../../../docs/reference/error-codes.md");

/// The crates that define codes. They are string literals, so the test searches the source for them.
const CRATES: [&str; 6] = [
    "clients/coordinator",
    "clients/dispatcher",
    "domain/package-files",
    "clients/jobmaster",
    "domain/records",
    "domain/rest-types",
];

/// The source text that precedes a code.
const MARKERS: [&str; 7] = [
    "failure(",
    "Ending::failed(",
    "class: Some(",
    "class = Some(",
    "class:",
    "code:",
    "ErrorResponse::new(",
];

fn is_code_char(c: char) -> bool {
    c.is_ascii_uppercase() || c == '_'
}

/// Returns the upper-case string literal at the start of `text`.
fn leading_code(text: &str) -> Option<String> {
    let (literal, _) = text.trim_start().strip_prefix('"')?.split_once('"')?;
    (!literal.is_empty() && literal.chars().all(is_code_char)).then(|| literal.to_owned())
}

fn collect_codes(path: &Path, codes: &mut BTreeSet<String>) {
    if path.file_name().unwrap().to_string_lossy().contains("tests") {
        return;
    }
    if path.is_dir() {
        return path.read_dir().unwrap().for_each(|entry| collect_codes(&entry.unwrap().path(), codes));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    let source = std::fs::read_to_string(path).unwrap();
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    // A comment defines no code, but may show a placeholder for one.
    let source: String =
        source.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect();
    for marker in MARKERS {
        codes.extend(source.split(marker).skip(1).filter_map(leading_code));
    }
    // A code after a status, as in `(StatusCode::CONFLICT, "BUSY")`.
    for after in source.split("StatusCode::").skip(1) {
        codes.extend(after.trim_start_matches(is_code_char).strip_prefix(',').and_then(leading_code));
    }
    // A code in a match arm of a function named `code`.
    for after in source.split("fn code(").skip(1) {
        let body = after.split("\n    }").next().unwrap();
        codes.extend(body.split("=>").filter_map(leading_code));
    }
}

#[test]
fn the_page_lists_every_code() {
    let mut codes = BTreeSet::new();
    for name in CRATES {
        collect_codes(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name).join("src"),
            &mut codes,
        );
    }
    // To get the names of all exit classes, parse an invalid one: serde's error lists the variants in backticks.
    let classes = serde_json::from_str::<records::record::ExitClass>(r#""?""#).unwrap_err().to_string();
    codes.extend(classes.split('`').filter(|word| word.chars().all(is_code_char)).map(str::to_owned));
    for code in ["BUSY", "NO_SUCH_JAR", "JOB_ID_IN_USE", "OFFSET", "NO_ENTRY_CLASS", "OWNER_LOST"] {
        assert!(codes.contains(code), "the search of the source missed {code}: update its patterns");
    }
    let first_cells = PAGE.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let listed: BTreeSet<&str> = first_cells.flat_map(|cell| cell.split('`')).collect();
    codes.retain(|code| !listed.contains(code.as_str()));
    assert!(codes.is_empty(), "add {codes:?} to docs/reference/error-codes.md");
}
