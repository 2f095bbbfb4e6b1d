//! Finds examples in doc comments that no test runs.
//!
//! Most libraries set `doctest = false`, because rustdoc would otherwise analyze each of them in every `cargo test`.

use crate::tools;

pub(crate) fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let read = |file: &str| std::fs::read_to_string(tools::root().join(file));
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.ends_with(".rs")) {
        let Some((package, _)) = file.split_once("/src/") else { continue };
        if has_example(&read(file)?) && read(&format!("{package}/Cargo.toml"))?.contains("doctest = false") {
            violations.push(format!(
                "{file}: its example is not tested; remove doctest = false from {package}/Cargo.toml"
            ));
        }
    }
    Ok(violations)
}

fn has_example(source: &str) -> bool {
    let lines = source.lines().map(str::trim_start);
    let comments = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    // Every second fence closes a block, and names no language.
    let mut languages = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    languages.any(|language| !["text", "sh", "console", "json", "toml", "yaml"].contains(&language))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rust_code_blocks_count_as_examples() {
        assert!(has_example("    /// ```\n    /// f();\n    /// ```\n"));
        assert!(!has_example("//! ```text\n//! a -> b\n//! ```\n"));
    }
}
