//! Checks that every test named in docs/internals/regressions.md exists.

use anyhow::Context as _;

use crate::tools;

const PAGE: &str = "docs/internals/regressions.md";

/// Returns one line for each missing test.
pub fn check() -> anyhow::Result<Vec<String>> {
    let page = std::fs::read_to_string(tools::root().join(PAGE)).context(PAGE)?;
    let has = |file: &str, test: &str| {
        let text = std::fs::read_to_string(tools::root().join(file)).unwrap_or_default();
        text.contains(&format!("fn {test}("))
    };
    Ok(missing(&page, has))
}

fn missing(page: &str, has: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let named = page.split('`').skip(1).step_by(2).filter_map(|quoted| quoted.split_once(".rs::"));
    let named = named.map(|(file, test)| (format!("{file}.rs"), test));
    let gone = named.filter(|(file, test)| !has(file, test));
    gone.map(|(file, test)| format!("{PAGE} names {test} in {file}, which is not there")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_is_not_there_is_seen() {
        let page = "| C1 | one job | `a/b.rs::works`, `a/b.rs::gone` (`key = value`) |\n";
        let has = |file: &str, test: &str| (file, test) == ("a/b.rs", "works");
        assert_eq!(
            missing(page, has),
            ["docs/internals/regressions.md names gone in a/b.rs, which is not there"]
        );
        assert!(missing(page, |_, _| true).is_empty());
    }
}
