//! Checks that the table of contents of the manual (`docs/`) lists every page, and that no two pages have the same sentence.

use std::collections::HashMap;
use std::path::Path;

use anyhow::Context as _;

use super::links;
use crate::{generate, tools};

const SUMMARY: &str = "SUMMARY.md";

/// A shorter sentence may stand in several pages.
const MIN_REPEATED_WORDS: usize = 12;

struct Page<'a> {
    /// Relative to `docs/`.
    path: &'a str,
    text: String,
}

pub(crate) fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let docs = tools::root().join("docs");
    let mut pages = Vec::new();
    for path in files.iter().filter_map(|file| file.strip_prefix("docs/")) {
        if Path::new(path).extension().is_some_and(|extension| extension == "md") {
            let text =
                std::fs::read_to_string(docs.join(path)).with_context(|| format!("reading docs/{path}"))?;
            pages.push(Page { path, text });
        }
    }
    let summary = pages.iter().find(|page| page.path == SUMMARY).context("docs/SUMMARY.md is missing")?;
    let unlisted = unlisted(&pages, &summary.text);
    pages.retain(|page| !page.text.starts_with(generate::PAGE_MARKER));
    Ok([unlisted, repeated(&pages)].concat())
}

fn unlisted(pages: &[Page<'_>], summary: &str) -> Vec<String> {
    let listed = links::links(summary);
    let missing = pages.iter().filter(|page| page.path != SUMMARY && !listed.contains(&page.path));
    missing.map(|page| format!("docs/{}: add it to docs/{SUMMARY}", page.path)).collect()
}

fn repeated(pages: &[Page<'_>]) -> Vec<String> {
    let (mut first_pages, mut violations) = (HashMap::new(), Vec::new());
    for Page { path, text } in pages {
        for sentence in long_sentences(text) {
            let first = *first_pages.entry(sentence.clone()).or_insert(*path);
            if first != *path {
                violations
                    .push(format!("docs/{path}: docs/{first} also says \"{sentence}\"; link to it instead"));
            }
        }
    }
    violations
}

/// Returns the sentences outside code blocks, without their line breaks. A table's cell ends a sentence.
fn long_sentences(text: &str) -> Vec<String> {
    let prose =
        text.split("```").step_by(2).flat_map(|part| part.split("\n\n")).flat_map(|part| part.split('|'));
    let mut sentences = Vec::new();
    for paragraph in prose {
        let words: Vec<&str> = paragraph.split_whitespace().collect();
        let long = words
            .split_inclusive(|word| word.ends_with('.'))
            .filter(|words| words.len() >= MIN_REPEATED_WORDS);
        sentences.extend(long.map(|words| words.join(" ")));
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_page_is_reported() {
        let pages = [SUMMARY, "a.md", "b.md"].map(|path| Page { path, text: String::new() });
        assert_eq!(unlisted(&pages, "- [A](a.md)"), ["docs/b.md: add it to docs/SUMMARY.md"]);
    }

    #[test]
    fn a_long_sentence_stands_in_one_page_and_a_command_in_any() {
        let sentence = "word ".repeat(MIN_REPEATED_WORDS - 1) + "end.";
        let pages = [
            Page { path: "a.md", text: format!("See below. {sentence}") },
            Page { path: "b.md", text: format!("See below.\n```\n{sentence}\n```") },
            Page { path: "c.md", text: format!("| {} |", sentence.replacen(' ', "\n", 1)) },
        ];
        assert_eq!(
            repeated(&pages),
            [format!("docs/c.md: docs/a.md also says \"{sentence}\"; link to it instead")]
        );
    }
}
