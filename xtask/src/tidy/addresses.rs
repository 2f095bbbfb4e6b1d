//! Checks that each reference to a page of the manual in a message, an alert, a systemd unit or a comment resolves.
//!
//! A reference has the form `docs/PART/PAGE.md`, with an optional `#ANCHOR`. [`links`] checks the links of Markdown files.

use super::links;
use crate::tools;

/// The folders of the manual. Other paths with `docs/` belong to other projects.
const MANUAL_DIRS: [&str; 6] =
    ["docs/learn/", "docs/store/", "docs/jobs/", "docs/operate/", "docs/reference/", "docs/design/"];
/// The tests in this folder name pages that do not exist.
const EXEMPT: &str = "xtask/src/tidy/";

pub(crate) fn check(files: &[String]) -> Vec<String> {
    let read = |file: &str| std::fs::read_to_string(tools::root().join(file)).ok();
    let mut broken = Vec::new();
    for file in files.iter().filter(|file| !file.starts_with(EXEMPT)) {
        let Some(text) = read(file) else { continue };
        for reference in references(&text) {
            if !resolves(reference, read) {
                broken.push(format!("{file}: the manual has no {reference}"));
            }
        }
    }
    broken
}

fn references(text: &str) -> Vec<&str> {
    let ends_reference = |char: char| !char.is_ascii_alphanumeric() && !"/-_.#".contains(char);
    text.match_indices("docs/")
        .filter_map(|(start, _)| text[start..].split(ends_reference).next())
        .map(|path| path.trim_end_matches('.'))
        .filter(|path| path.contains(".md") && MANUAL_DIRS.iter().any(|dir| path.starts_with(dir)))
        .collect()
}

fn resolves(reference: &str, read: impl Fn(&str) -> Option<String>) -> bool {
    let (page, anchor) = reference.split_once('#').unwrap_or((reference, ""));
    read(page).is_some_and(|text| anchor.is_empty() || links::anchors(&text).contains(anchor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_found_in_sentences_and_paths() {
        let text = "See docs/jobs/a.md. \"file:/opt/docs/operate/b-c.md#d-e\", docs/reference/{name}.md, docs/dev/f.md";
        assert_eq!(references(text), ["docs/jobs/a.md", "docs/operate/b-c.md#d-e"]);
    }

    #[test]
    fn a_reference_needs_its_page_and_its_heading() {
        let read = |page: &str| (page == "docs/jobs/a.md").then(|| "# A\n## Ship logs\n".to_owned());
        assert!(resolves("docs/jobs/a.md", read));
        assert!(resolves("docs/jobs/a.md#ship-logs", read));
        assert!(!resolves("docs/jobs/a.md#gone", read));
        assert!(!resolves("docs/jobs/b.md", read));
    }
}
