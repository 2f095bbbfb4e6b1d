//! Checks that relative links in Markdown files resolve, and that every page of the manual is linked.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::tools;

/// Returns one line for each broken link and each page without a link to it.
pub fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let root = tools::root();
    let pages = || files.iter().filter(|file| Path::new(file).extension().is_some_and(|it| it == "md"));
    let mut broken = Vec::new();
    let mut linked: BTreeSet<PathBuf> = BTreeSet::new();
    for page in pages() {
        let path = root.join(page);
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {page}"))?;
        for link in links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let has_anchor = |it: &PathBuf| {
                anchor.is_empty()
                    || std::fs::read_to_string(it).is_ok_and(|text| anchors(&text).contains(anchor))
            };
            match target.canonicalize().ok().filter(has_anchor) {
                Some(target) if !file.is_empty() => linked.extend([target]),
                Some(_) => {}
                None => broken.push(format!("{page}: broken link to {link}")),
            }
        }
    }
    for page in pages().filter(|page| page.starts_with("docs/")) {
        if !linked.contains(&root.join(page).canonicalize()?) {
            broken.push(format!("{page}: no page links to it; add it to docs/README.md"));
        }
    }
    Ok(broken)
}

/// Returns the lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").step_by(2).flat_map(str::lines)
}

fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = prose(text).flat_map(|line| line.split("](").skip(1));
    targets.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|target| !target.contains("://"))
}

/// Returns the anchors of the headings, as GitHub derives them.
fn anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|it| it.is_alphanumeric() || ['-', '_'].contains(it)).collect()
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_anchors_are_found_outside_code_blocks() {
        let page = "# Flink's `run`\n[a](a.md#b), [web](https://example.com)\n```sh\n# comment [c](c.md)\n```\n[d](d.md)";
        assert_eq!(links(page).collect::<Vec<_>>(), ["a.md#b", "d.md"]);
        assert_eq!(anchors(page), BTreeSet::from(["flinks-run".to_owned()]));
    }
}
