//! Checks the text of files: their length, module comments, markers of unfinished work, held tokio `watch::Ref`s, and
//! files that are streamed in small chunks.

use crate::tools;

const MAX_RUST_LINES: usize = 700;
/// The README is for newcomers, so it stays short.
const MAX_README_LINES: usize = 150;
/// Each marker is written in two halves, so that this file passes the check.
const LEFTOVERS: &[&str] =
    &[concat!("todo", "!("), concat!("unimplemented", "!("), concat!("#[", "ignore"), concat!("FIX", "ME")];

/// A `let` that ends like this holds a `watch::Ref`, unless it copies the value out with `= *`.
const HELD_BORROWS: &[&str] = &[".borrow();", ".borrow_and_update();"];

/// These stream a file in chunks of 4 KiB, each of which costs a hop between threads.
const SMALL_CHUNKS: &[&str] = &["ReaderStream::new", "Part::file("];

pub(crate) fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    for file in files {
        let Ok(text) = std::fs::read_to_string(tools::root().join(file)) else { continue };
        if file.ends_with(".rs") {
            check_rust(file, &text, &mut violations);
        }
        if file == "README.md" && text.lines().count() > MAX_README_LINES {
            violations.push(format!("{file}: more than {MAX_README_LINES} lines"));
        }
    }
    Ok(violations)
}

fn check_rust(file: &str, text: &str, violations: &mut Vec<String>) {
    let lines = text.lines().count();
    if lines > MAX_RUST_LINES {
        violations.push(format!("{file}: {lines} lines, {MAX_RUST_LINES} is the limit"));
    }
    if !text.starts_with("//!") {
        violations.push(format!("{file}: does not open with a //! line that says what it is for"));
    }
    for marker in LEFTOVERS {
        if let Some(line) = text.lines().position(|line| line.contains(marker)) {
            violations.push(format!("{file}:{}: remove the leftover {marker}", line + 1));
        }
    }
    if file.starts_with("crates/") {
        check_held_borrows(file, text, violations);
    }
    if file.starts_with("crates/") && !file.contains("/tests/") {
        for call in SMALL_CHUNKS {
            if let Some(line) = text.lines().position(|line| line.contains(call)) {
                violations.push(format!(
                    "{file}:{}: {call} reads 4 KiB at a time; use package_files::read_chunks",
                    line + 1
                ));
            }
        }
    }
}

/// Rejects a `watch::Ref` in a variable: a second `borrow()` deadlocks if a sender is waiting.
fn check_held_borrows(file: &str, text: &str, violations: &mut Vec<String>) {
    for (number, line) in text.lines().enumerate() {
        let is_held = HELD_BORROWS.iter().any(|end| line.ends_with(end));
        if is_held && line.trim_start().starts_with("let ") && !line.contains("= *") {
            violations.push(format!(
                "{file}:{}: a watch::Ref is held in a variable; clone the value, or pass it to a function",
                number + 1
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violated_rule_is_reported() {
        let mut found = Vec::new();
        check_rust("good.rs", "//! Good.\n", &mut found);
        assert!(found.is_empty());
        check_rust("bad.rs", &format!("fn main() {{}}\n{}", "\n".repeat(MAX_RUST_LINES)), &mut found);
        check_rust("left.rs", &format!("//! Left.\nfn f() {{ {}); }}\n", LEFTOVERS[0]), &mut found);
        assert_eq!(found.len(), 3, "expected a long file, no module comment and a leftover: {found:?}");
    }

    #[test]
    fn a_file_that_is_streamed_in_small_chunks_is_reported() {
        let (source, mut found) = ("//! Doc.\nlet chunks = ReaderStream::new(file);\n", Vec::new());
        check_rust("crates/a/tests/good.rs", source, &mut found);
        check_rust("crates/a/src/bad.rs", source, &mut found);
        assert!(matches!(&found[..], [only] if only.starts_with("crates/a/src/bad.rs:2")), "{found:?}");
    }

    #[test]
    fn a_held_watch_ref_is_reported() {
        let mut found = Vec::new();
        let source = |end: &str| format!("//! Doc.\nfn f() {{\n    let status = context.status{end}\n}}\n");
        for good in [".borrow().clone();", ".borrow().is_leader();"] {
            check_rust("crates/a/src/good.rs", &source(good), &mut found);
        }
        check_rust("crates/a/src/good.rs", "//! Doc.\nlet applied = *self.applied.borrow();\n", &mut found);
        assert!(found.is_empty(), "{found:?}");
        for bad in HELD_BORROWS {
            check_rust("crates/a/src/bad.rs", &source(bad), &mut found);
        }
        assert_eq!(found.len(), HELD_BORROWS.len(), "{found:?}");
    }
}
