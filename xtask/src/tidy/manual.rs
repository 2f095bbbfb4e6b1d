//! Checks that the manual's table of contents is complete, and that the manual stays short.

use anyhow::Context as _;

use super::links;
use crate::tools;

const SUMMARY: &str = "docs/SUMMARY.md";

/// The most Markdown files under docs/.
const MAX_PAGES: usize = 61;

/// Returns one line for each broken rule.
pub fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    Ok(broken(files, &std::fs::read_to_string(tools::root().join(SUMMARY)).context(SUMMARY)?))
}

fn broken(files: &[String], summary: &str) -> Vec<String> {
    let is_page = |file: &&str| std::path::Path::new(file).extension().is_some_and(|it| it == "md");
    let pages: Vec<_> = files.iter().filter_map(|file| file.strip_prefix("docs/")).filter(is_page).collect();
    let listed = links::links(summary);
    let unlisted = pages.iter().filter(|page| **page != "SUMMARY.md" && !listed.contains(page));
    let mut broken: Vec<_> = unlisted.map(|page| format!("docs/{page}: add it to {SUMMARY}")).collect();
    if pages.len() > MAX_PAGES {
        broken.push(format!("docs: {} pages, {MAX_PAGES} is the limit; extend a page instead", pages.len()));
    }
    broken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_page_and_too_many_pages_are_seen() {
        let files =
            ["README.md", "docs/SUMMARY.md", "docs/a.md", "docs/b.md", "docs/b.png"].map(String::from);
        assert_eq!(broken(&files, "- [A](a.md)"), ["docs/b.md: add it to docs/SUMMARY.md"]);
        let pages = |count| vec!["docs/a.md".to_owned(); count];
        assert!(broken(&pages(MAX_PAGES), "- [A](a.md)").is_empty());
        assert_eq!(broken(&pages(MAX_PAGES + 1), "- [A](a.md)").len(), 1);
    }
}
