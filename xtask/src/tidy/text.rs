//! Checks the text of files: their length, module comments, leftover markers and held `watch::Ref`s.

use crate::tools;

const MAX_RUST_LINES: usize = 700;
/// The README is for newcomers, so it stays short.
const MAX_README_LINES: usize = 150;
/// Words that must not stay in code. Written in two halves so that this file passes.
const LEFTOVERS: &[&str] =
    &[concat!("todo", "!("), concat!("unimplemented", "!("), concat!("#[", "ignore"), concat!("FIX", "ME")];

/// Ends of a statement that holds a `watch::Ref` in a variable.
const HELD_BORROWS: &[&str] = &[".borrow();", ".borrow_and_update();"];

/// Returns one line for each violation.
pub fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let mut broken = Vec::new();
    for file in files {
        let Ok(text) = std::fs::read_to_string(tools::root().join(file)) else { continue };
        if file.ends_with(".rs") {
            rust(file, &text, &mut broken);
        }
        if file == "README.md" && text.lines().count() > MAX_README_LINES {
            broken.push(format!("{file}: more than {MAX_README_LINES} lines"));
        }
    }
    Ok(broken)
}

fn rust(file: &str, text: &str, broken: &mut Vec<String>) {
    let lines = text.lines().count();
    if lines > MAX_RUST_LINES {
        broken.push(format!("{file}: {lines} lines, {MAX_RUST_LINES} is the limit"));
    }
    if !text.starts_with("//!") {
        broken.push(format!("{file}: does not open with a //! line that says what it is for"));
    }
    for word in LEFTOVERS {
        if let Some(line) = text.lines().position(|line| line.contains(word)) {
            broken.push(format!("{file}:{}: {word} must not stay", line + 1));
        }
    }
    if file.starts_with("crates/") {
        held_borrows(file, text, broken);
    }
}

/// Rejects a `watch::Ref` in a variable: a second `borrow()` deadlocks if a sender is waiting.
fn held_borrows(file: &str, text: &str, broken: &mut Vec<String>) {
    for (number, line) in text.lines().enumerate() {
        let kept = HELD_BORROWS.iter().any(|end| line.ends_with(end));
        if kept && line.trim_start().starts_with("let ") && !line.contains("= *") {
            broken.push(format!(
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
    fn each_rule_on_a_file_is_seen() {
        let mut broken = Vec::new();
        rust("good.rs", "//! Good.\n", &mut broken);
        assert!(broken.is_empty());
        rust("bad.rs", &format!("fn main() {{}}\n{}", "\n".repeat(MAX_RUST_LINES)), &mut broken);
        rust("left.rs", &format!("//! Left.\nfn f() {{ {}); }}\n", LEFTOVERS[0]), &mut broken);
        assert_eq!(broken.len(), 3, "{broken:?}");
    }

    #[test]
    fn a_held_watch_ref_is_reported() {
        let mut broken = Vec::new();
        let source = |end: &str| format!("//! Doc.\nfn f() {{\n    let status = context.status{end}\n}}\n");
        for good in [".borrow().clone();", ".borrow().is_leader();"] {
            rust("crates/a/src/good.rs", &source(good), &mut broken);
        }
        rust("crates/a/src/good.rs", "//! Doc.\nlet applied = *self.applied.borrow();\n", &mut broken);
        assert!(broken.is_empty(), "{broken:?}");
        for bad in HELD_BORROWS {
            rust("crates/a/src/bad.rs", &source(bad), &mut broken);
        }
        assert_eq!(broken.len(), HELD_BORROWS.len(), "{broken:?}");
    }
}
