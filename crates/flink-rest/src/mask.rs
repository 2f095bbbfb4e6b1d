//! Hides the values of secrets in what Flink prints or serves: its settings, logs and exceptions.
//!
//! [`crate::sensitive`] guesses by a key's name. A [`Mask`] knows the values, and finds them under any key and in any
//! text, also as SQL, YAML, JAAS, HTML and JSON quote them.

use std::collections::BTreeMap;
use std::fmt;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use serde_json::Value;

use crate::sensitive::HIDDEN;

/// A shorter value is hidden only after its key or in quotes. Hiding every `3` of a log would give it away.
const MIN_BARE_BYTES: usize = 6;

/// Replaces known values with asterisks.
#[derive(Clone, Default)]
pub struct Mask {
    /// Each text to find, and its replacement.
    patterns: Vec<(String, String)>,
    searcher: Option<AhoCorasick>,
}

impl fmt::Debug for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

impl Mask {
    /// Creates a mask for the values of these settings.
    pub fn new(settings: &[(String, String)]) -> Self {
        let mut patterns = BTreeMap::new();
        for (key, value) in settings {
            // A summary of an exception has only some of a value's lines.
            let lines = value.lines().map(str::trim).filter(|line| line.len() >= MIN_BARE_BYTES);
            for text in lines.chain([value.trim()]).filter(|text| !text.is_empty()) {
                for spelling in spellings(text) {
                    for (before, after) in contexts(key, text) {
                        let (found, hidden) =
                            (format!("{before}{spelling}{after}"), format!("{before}{HIDDEN}{after}"));
                        patterns.insert(in_json(&found), in_json(&hidden));
                        patterns.insert(found, hidden);
                    }
                }
            }
        }
        let patterns = Vec::from_iter(patterns);
        let mut builder = AhoCorasick::builder();
        // The default for few patterns is a DFA, which would take a thousand times their size.
        builder.match_kind(MatchKind::LeftmostLongest).kind(Some(AhoCorasickKind::NoncontiguousNFA));
        let searcher = (!patterns.is_empty()).then(|| {
            builder
                .build(patterns.iter().map(|(found, _)| found))
                .expect("secrets are far below the automaton's limits")
        });
        Self { patterns, searcher }
    }

    /// True if the mask hides nothing.
    pub fn is_empty(&self) -> bool {
        self.searcher.is_none()
    }

    /// Returns the text without the values.
    pub fn apply(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.take(&mut text.as_bytes().to_vec(), true)).into_owned()
    }

    /// Takes the bytes of a stream out of `pending`, and returns them without the values. Unless the stream `has_ended`,
    /// it leaves an end that may be the start of a value, to which the caller appends the next chunk.
    pub fn take(&self, pending: &mut Vec<u8>, has_ended: bool) -> Vec<u8> {
        let Some(searcher) = &self.searcher else { return std::mem::take(pending) };
        let (mut masked, mut done) = (Vec::with_capacity(pending.len()), 0);
        let undecided_from =
            |from| if has_ended { pending.len() } else { self.start_of_partial(pending, from) };
        let mut undecided = undecided_from(0);
        for found in searcher.find_iter(pending.as_slice()) {
            if found.start() >= undecided {
                break;
            }
            masked.extend_from_slice(&pending[done..found.start()]);
            masked.extend_from_slice(self.patterns[found.pattern().as_usize()].1.as_bytes());
            done = found.end();
            if done > undecided {
                undecided = undecided_from(done);
            }
        }
        masked.extend_from_slice(&pending[done..undecided]);
        pending.drain(..undecided);
        masked
    }

    /// Returns the first position from `from` at which the rest of `bytes` is an incomplete pattern, or their length.
    fn start_of_partial(&self, bytes: &[u8], from: usize) -> usize {
        let start = |(pattern, _): &(String, String)| {
            let first = (bytes.len() + 1).saturating_sub(pattern.len()).max(from);
            (first..bytes.len()).find(|at| pattern.as_bytes().starts_with(&bytes[*at..]))
        };
        self.patterns.iter().filter_map(start).min().unwrap_or(bytes.len())
    }
}

fn spellings(text: &str) -> Vec<String> {
    let in_jaas = text.replace('\\', r"\\").replace('"', "\\\"").replace('\'', r"\'");
    let mut all = vec![text.replace('\'', "''"), in_jaas.replace('\'', "''"), in_jaas, text.to_owned()];
    // A job's plan is HTML. It has names for letters beyond ASCII, so only the text between those is known.
    let entities = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&quot;"), ("\\", "&#92;")];
    for plain in all.clone() {
        let html = entities.iter().fold(plain, |text, (character, entity)| text.replace(character, entity));
        let parts = html.split(|character: char| !character.is_ascii());
        all.extend(parts.filter(|part| *part == html || part.len() >= MIN_BARE_BYTES).map(str::to_owned));
    }
    all
}

/// Returns the texts before and after a value that identify it.
fn contexts(key: &str, value: &str) -> Vec<(String, &'static str)> {
    if value.len() >= MIN_BARE_BYTES {
        return vec![(String::new(), "")];
    }
    let after_key = [", ", "=", ": "].map(|separator| (format!("{key}{separator}"), ""));
    // The key of a SQL option is unknown here. Java prints a map as {key=value, key=value}.
    let in_map = [",", "}"].map(|end| ("=".to_owned(), end));
    after_key.into_iter().chain(in_map).chain(["'", "\""].map(|quote| (quote.to_owned(), quote))).collect()
}

fn in_json(text: &str) -> String {
    let quoted = Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _};
    use serde_json::json;

    use super::*;

    fn mask(values: &[&str]) -> Mask {
        Mask::new(&values.iter().map(|value| ("db.url".to_owned(), (*value).to_owned())).collect::<Vec<_>>())
    }

    #[test]
    fn a_value_is_hidden_however_it_is_quoted() {
        let (value, mask) = (r#"it's "a\b""#, mask(&[r#"it's "a\b""#]));
        for text in
            [value, r#"it''s "a\b""#, r#"it\'s \"a\\b\""#, r#"it\''s \"a\\b\""#, "it's &quot;a&#92;b&quot;"]
        {
            assert_eq!(mask.apply(&format!("x={text};")), "x=******;");
            assert_eq!(mask.apply(&json!({ "x": text }).to_string()), r#"{"x":"******"}"#);
        }
    }

    #[test]
    fn each_line_of_a_value_is_hidden() {
        assert_eq!(mask(&["first line\r\n  second line\n}"]).apply("a: second line }"), "a: ****** }");
    }

    #[test]
    fn a_short_value_is_hidden_only_where_it_stands_as_a_value() {
        assert_eq!(
            mask(&["3"]).apply(r#"13:30 db.url, 3 'rows'='3' {"slots":3,"value":"3"}"#),
            r#"13:30 db.url, ****** 'rows'='******' {"slots":3,"value":"******"}"#
        );
    }

    #[test]
    fn an_option_is_hidden_in_a_plan() {
        assert_eq!(
            mask(&["pw1", "sesame-é"]).apply("{a=pw1, b=sesame-&eacute;}"),
            "{a=******, b=******&eacute;}"
        );
    }

    #[test]
    fn a_line_that_cannot_start_a_value_is_not_held_back() {
        let (mask, mut pending) = (mask(&["sesame"]), b"open\nses".to_vec());
        assert_eq!((mask.take(&mut pending, false), pending), (b"open\n".to_vec(), b"ses".to_vec()));
    }

    #[test]
    fn a_stream_gives_the_same_text_however_it_is_cut() {
        let (mask, mut rng) =
            (mask(&["ababab", "abababba", "bbabbb", "b"]), rand::rngs::StdRng::seed_from_u64(1));
        for _ in 0..2000 {
            let text: String = (0..40).map(|_| ['a', 'b', 'a', 'b', '\''][rng.random_range(0..5)]).collect();
            let (mut pending, mut masked) = (Vec::new(), Vec::new());
            for chunk in text.as_bytes().chunks(rng.random_range(1..12)) {
                pending.extend_from_slice(chunk);
                masked.extend(mask.take(&mut pending, false));
            }
            masked.extend(mask.take(&mut pending, true));
            assert_eq!(String::from_utf8(masked).unwrap(), mask.apply(&text), "{text}");
        }
    }
}
