//! Hides the values of secrets in a job's output, and in what Flink serves: its settings, logs and exceptions.
//!
//! A [`Mask`] knows the values, and finds them under any key and in any text, also as SQL, YAML, JAAS, HTML and JSON
//! quote them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use serde_json::Value;

/// The text that replaces a value.
pub const HIDDEN: &str = "******";
/// A shorter value is hidden only after its key or in quotes. Hiding every `3` of a log would give it away.
const MIN_BARE_BYTES: usize = 6;
const MAX_DFA_BYTES: usize = 512;

/// Replaces known values with asterisks.
#[derive(Clone, Default)]
pub struct Mask {
    /// Each sequence to find, and its replacement, in sorted order.
    patterns: Vec<(Vec<u8>, String)>,
    longest: usize,
    /// Whether a pattern starts with two bytes, by [`pair_index`].
    first_pairs: Vec<bool>,
    searcher: Option<AhoCorasick>,
}

impl fmt::Debug for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

impl Mask {
    /// Creates a mask for these secrets. Each has its key, such as the name of its setting or variable, and its value.
    pub fn new(secrets: &[(String, Vec<u8>)]) -> Self {
        Self::with_echoes(secrets, &[])
    }

    /// Like [`Self::new`]. An *echo* is a fixed prefix and the value that a program prints after it. That value is
    /// hidden only there.
    pub fn with_echoes(secrets: &[(String, Vec<u8>)], echoes: &[(String, String)]) -> Self {
        let mut patterns = Patterns::default();
        for (key, value) in secrets {
            match std::str::from_utf8(value) {
                Ok(text) if !text.contains('\0') => patterns.add_text(key, text),
                _ => patterns.add_bytes(key, value),
            }
        }
        for (prefix, value) in echoes.iter().filter(|(_, value)| !value.is_empty()) {
            patterns.add(prefix, value, "");
        }
        let patterns = Vec::from_iter(patterns.0);
        let Some(longest) = patterns.iter().map(|(found, _)| found.len()).max() else {
            return Self::default();
        };
        let mut first_pairs = vec![false; 1 << 16];
        for index in patterns.iter().filter_map(|(found, _)| pair_index(found)) {
            first_pairs[index] = true;
        }
        // A DFA is the fastest automaton, but takes up to a thousand times the size of its patterns.
        let is_small = patterns.iter().map(|(found, _)| found.len()).sum::<usize>() <= MAX_DFA_BYTES;
        let searcher = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            .kind(Some(if is_small { AhoCorasickKind::DFA } else { AhoCorasickKind::ContiguousNFA }))
            .build(patterns.iter().map(|(found, _)| found))
            .expect("secrets are far below the automaton's limits");
        Self { patterns, longest, first_pairs, searcher: Some(searcher) }
    }

    /// True if the mask hides nothing.
    pub fn is_empty(&self) -> bool {
        self.searcher.is_none()
    }

    /// Returns the text without the values.
    pub fn apply(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.replace(&mut text.as_bytes().to_vec(), true)).into_owned()
    }

    /// Takes the bytes of a stream out of `pending`, and returns them without the values. Unless the stream `has_ended`,
    /// it leaves an end that may be the start of a value, to which the caller appends the next chunk.
    ///
    /// A stream that ends inside a value, as that of a killed job may, has the value's start hidden too.
    pub fn take(&self, pending: &mut Vec<u8>, has_ended: bool) -> Vec<u8> {
        let mut masked = self.replace(pending, false);
        if has_ended && is_cut_value(pending) {
            masked.extend_from_slice(HIDDEN.as_bytes());
            masked.extend(pending.pop_if(|last| *last == b'\n'));
            pending.clear();
        } else if has_ended {
            masked.extend(self.replace(pending, true));
        }
        masked
    }

    /// Takes bytes out of `pending`, and replaces the complete values in them. Unless it `is_complete`, it leaves an end that
    /// may be the start of a value.
    fn replace(&self, pending: &mut Vec<u8>, is_complete: bool) -> Vec<u8> {
        let Some(searcher) = &self.searcher else { return std::mem::take(pending) };
        let (mut masked, mut done) = (Vec::with_capacity(pending.len()), 0);
        let undecided_from =
            |from| if is_complete { pending.len() } else { self.start_of_partial(pending, from) };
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

    /// Like [`Self::take`], for a stream that must not be altered. Returns `None` if `pending` has a value.
    pub fn take_unaltered(&self, pending: &mut Vec<u8>, has_ended: bool) -> Option<Vec<u8>> {
        if self.finds(pending) {
            return None;
        }
        let undecided = self.start_of_partial(pending, 0);
        if has_ended {
            return (!is_cut_value(&pending[undecided..])).then(|| std::mem::take(pending));
        }
        let rest = pending.split_off(undecided);
        Some(std::mem::replace(pending, rest))
    }

    /// True if `bytes` are nothing but a short value, which a longer text reveals only after its key or in quotes.
    pub fn is_short_value(&self, bytes: &[u8]) -> bool {
        let text = bytes.trim_ascii();
        text.len() < MIN_BARE_BYTES && self.finds(&[b"'", text, b"'"].concat())
    }

    fn finds(&self, bytes: &[u8]) -> bool {
        self.searcher.as_ref().is_some_and(|searcher| searcher.is_match(bytes))
    }

    /// Returns the first position from `from` at which the rest of `bytes` is an incomplete pattern, or their length.
    fn start_of_partial(&self, bytes: &[u8], from: usize) -> usize {
        let is_partial = |rest: &[u8]| {
            if pair_index(rest).is_some_and(|index| !self.first_pairs[index]) {
                return false;
            }
            // The patterns that continue `rest` follow it directly in the order.
            let next = self.patterns.partition_point(|(found, _)| found.as_slice() <= rest);
            self.patterns.get(next).is_some_and(|(found, _)| found.starts_with(rest))
        };
        let first = (bytes.len() + 1).saturating_sub(self.longest).max(from);
        (first..bytes.len()).find(|at| is_partial(&bytes[*at..])).unwrap_or(bytes.len())
    }
}

/// The sequences that a mask finds, and their replacements.
#[derive(Default)]
struct Patterns(BTreeMap<Vec<u8>, String>);

impl Patterns {
    fn add(&mut self, before: &str, value: &str, after: &str) {
        let (found, hidden) = (format!("{before}{value}{after}"), format!("{before}{HIDDEN}{after}"));
        self.0.insert(in_json(&found).into(), in_json(&hidden));
        self.0.insert(found.into(), hidden);
    }

    fn add_text(&mut self, key: &str, value: &str) {
        // A summary of an exception has only some of a value's lines.
        let lines = value.lines().map(str::trim).filter(|line| line.len() >= MIN_BARE_BYTES);
        for text in BTreeSet::from_iter(lines.chain([value.trim()]).filter(|text| !text.is_empty())) {
            for spelling in BTreeSet::from_iter(spellings(text)) {
                for (before, after) in contexts(key, text) {
                    self.add(&before, &spelling, after);
                }
            }
        }
    }

    /// Adds a value that is not UTF-8 text.
    fn add_bytes(&mut self, key: &str, value: &[u8]) {
        if value.len() >= MIN_BARE_BYTES {
            self.0.insert(value.to_vec(), HIDDEN.to_owned());
        }
        // Java reads a properties file as Latin-1.
        if !value.contains(&0) {
            self.add_text(key, &String::from_iter(value.iter().copied().map(char::from)));
        }
    }
}

/// True if the start of a value, with which a stream has ended, is long enough to hide.
fn is_cut_value(start: &[u8]) -> bool {
    start.len() >= MIN_BARE_BYTES
}

fn pair_index(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|pair| u16::from_le_bytes(*pair).into())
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
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::json;

    use super::*;

    fn mask(values: &[&str]) -> Mask {
        Mask::new(
            &values.iter().map(|value| ("db.url".to_owned(), value.as_bytes().to_vec())).collect::<Vec<_>>(),
        )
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
    fn a_file_that_is_not_utf_8_is_hidden() {
        let (store, latin) = (b"\xfe\xed\0\0key\xff".to_vec(), b"user=etl\npassword=gr\xf6\xdfe\n".to_vec());
        let mask = Mask::new(&[("store".into(), store.clone()), ("latin".into(), latin)]);
        assert_eq!(mask.take(&mut [b"<", &store[..], b">"].concat(), true), b"<******>");
        assert_eq!(mask.apply("bad line password=größe"), "bad line ******");
    }

    #[test]
    fn an_echo_is_hidden_only_after_its_prefix() {
        let mask = Mask::with_echoes(&[], &[("Picked up A: ".into(), "-Da=1\n-Db=2".into())]);
        assert_eq!(
            mask.apply("Picked up A: -Da=1\n-Db=2\n-Da=1\n-Db=2"),
            "Picked up A: ******\n-Da=1\n-Db=2"
        );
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
    fn a_value_that_the_end_of_its_stream_cuts_off_is_hidden() {
        let mask = mask(&["hunter2-and-more", "first line\nsecond line\nthird line"]);
        for (stream, shown) in [
            ("password=hunter2", "password=******"),
            ("key: first line\nsec", "key: ******"),
            ("key: first line\n", "key: ******\n"),
            ("too short: hunte", "too short: hunte"),
        ] {
            assert_eq!(String::from_utf8(mask.take(&mut stream.into(), true)).unwrap(), shown);
            assert_eq!(mask.take_unaltered(&mut stream.into(), true).is_some(), stream == shown, "{stream}");
        }
        assert_eq!(mask.apply("hunter2"), "hunter2", "a complete text is not cut off");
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
            assert_eq!(masked, mask.take(&mut text.clone().into(), true), "{text}");
            let mut ended = format!("{text}.").into_bytes();
            assert_eq!(mask.take(&mut ended, true), mask.apply(&format!("{text}.")).as_bytes(), "{text}");
        }
    }
}
