//! Checks that relative links and their anchors resolve, in Markdown files and in the HTML of the built manual.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// How to find the links and the anchors in one kind of file.
pub(crate) struct Syntax {
    extension: &'static str,
    links: fn(&str) -> Vec<&str>,
    anchors: fn(&str) -> BTreeSet<String>,
}

/// Markdown, as GitHub renders it.
pub(crate) const MARKDOWN: Syntax = Syntax { extension: "md", links, anchors };

/// HTML, as mdBook writes it.
pub(crate) const HTML: Syntax = Syntax {
    extension: "html",
    links: |text| attributes(text, " href=\"").chain(attributes(text, " src=\"")).collect(),
    anchors: |text| attributes(text, " id=\"").map(str::to_owned).collect(),
};

/// Returns one line for each link that is broken or leaves `root`. `files` are relative to `root`.
pub(crate) fn check(root: &Path, files: &[String], syntax: &Syntax) -> anyhow::Result<Vec<String>> {
    let root = root.canonicalize()?;
    let mut anchor_cache: BTreeMap<PathBuf, BTreeSet<String>> = BTreeMap::new();
    let mut broken = Vec::new();
    for page in
        files.iter().filter(|file| Path::new(file).extension().is_some_and(|ext| ext == syntax.extension))
    {
        let path = root.join(page);
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {page}"))?;
        for link in (syntax.links)(&text).into_iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let read_anchors =
                |file: &PathBuf| (syntax.anchors)(&std::fs::read_to_string(file).unwrap_or_default());
            let resolves = target.canonicalize().is_ok_and(|target| {
                target.starts_with(&root)
                    && (anchor.is_empty()
                        || anchor_cache.entry(target).or_insert_with_key(read_anchors).contains(anchor))
            });
            if !resolves {
                broken.push(format!("{page}: broken link to {link}"));
            }
        }
    }
    Ok(broken)
}

/// Returns the values of the attributes that start with `prefix`. It searches only inside tags, not in the page's text.
fn attributes<'a>(html: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    // Skips the 404 page's `<base>` tag, whose `href` is the site's root and not a link.
    let tags =
        html.split('<').filter(|tag| !tag.starts_with("base ")).filter_map(|rest| rest.split('>').next());
    tags.filter_map(move |tag| tag.split_once(prefix)?.1.split('"').next())
}

/// Returns the Markdown lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").step_by(2).flat_map(str::lines)
}

pub(crate) fn links(text: &str) -> Vec<&str> {
    let targets = prose(text).flat_map(|line| line.split("](").skip(1));
    targets.filter_map(|rest| Some(rest.split_once(')')?.0)).collect()
}

/// Returns the anchors of Markdown headings, as GitHub derives them.
pub(crate) fn anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_anchors_are_found_outside_code_blocks() {
        let page = "# Flink's `run`\n[a](a.md#b), [web](https://example.com)\n```sh\n# comment [c](c.md)\n```\n[d](d.md)";
        assert_eq!(links(page), ["a.md#b", "https://example.com", "d.md"]);
        assert_eq!(anchors(page), BTreeSet::from(["flinks-run".to_owned()]));
    }

    #[test]
    fn a_missing_file_a_missing_anchor_and_a_link_out_of_the_root_are_broken() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site");
        std::fs::create_dir(&site).unwrap();
        std::fs::write(dir.path().join("outside.html"), "").unwrap();
        let targets =
            ["#top", "a.html#top", "https://example.com", "a.html#gone", "b.html", "../outside.html"];
        let links = targets.map(|target| format!("<a href=\"{target}\">x</a>")).concat();
        std::fs::write(site.join("a.html"), format!("<h1 id=\"top\"><code> href=\"text\"</code>{links}"))
            .unwrap();
        let broken = &targets[3..];
        let expected: Vec<_> = broken.iter().map(|link| format!("a.html: broken link to {link}")).collect();
        assert_eq!(check(&site, &["a.html".to_owned()], &HTML).unwrap(), expected);
    }
}
