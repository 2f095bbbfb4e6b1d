//! Parses YAML into a tree that keeps the line of each key, either as etcd reads it or strictly.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser};
pub use yaml_rust2::scanner::ScanError;
use yaml_rust2::scanner::{Marker, Scanner, TScalarStyle, Token, TokenType};

/// Maximum nesting of mappings and lists. etcd's keys have four levels.
const MAX_DEPTH: usize = 32;
/// The size to which the aliases of a strictly read file may expand it. This bounds all later work on its values.
const MAX_EXPANDED_BYTES: usize = 4 << 20;
/// What each value adds to that size, besides its text.
const NODE_BYTES: usize = 16;
const MERGE_KEY: &str = "<<";
/// What `!!` stands for in a tag.
const STANDARD_PREFIX: &str = "tag:yaml.org,2002:";
/// The standard tags that leave the text of a value as it is, which `!!binary` does not.
const KNOWN_TAGS: [&str; 9] = ["str", "int", "float", "bool", "null", "timestamp", "seq", "map", "merge"];

/// A value. An alias shares its anchor's value, so a small file cannot expand into a large tree.
pub enum Node {
    /// YAML's null, which leaves a key unset.
    Null,
    /// Any other scalar, as written.
    Scalar(String),
    /// A sequence.
    List(Vec<Rc<Node>>),
    /// A mapping, with each key once.
    Map(Vec<Pair>),
}

/// An entry of a mapping.
#[derive(Clone)]
pub struct Pair {
    /// The key, without surrounding whitespace.
    pub key: String,
    /// The line of the key, from 1.
    pub line: usize,
    /// The value.
    pub value: Rc<Node>,
}

/// Yields the top-level mapping of each document. It must not be used after an error.
pub struct Documents<'a> {
    parser: Parser<Chars<'a>>,
    /// Each value with its expanded size.
    anchors: HashMap<usize, (Rc<Node>, usize)>,
    expanded_bytes: usize,
    is_strict: bool,
    /// Where the first tag is that a strict reader rejects.
    unknown_tag: Option<Marker>,
}

impl<'a> Documents<'a> {
    /// Starts at the first document of `text`. Merge keys and repeated keys resolve as in etcd.
    pub fn new(text: &'a str) -> Self {
        let parser = Parser::new_from_str(text);
        Self { parser, anchors: HashMap::new(), expanded_bytes: 0, is_strict: false, unknown_tag: None }
    }

    /// Like [`Self::new`], but a key that a mapping has twice is an error, and so is a tag such as `!abc`, which would
    /// otherwise be dropped from the start of a value. A stated key wins over a merged one, as YAML defines.
    pub fn strict(text: &'a str) -> Self {
        Self { is_strict: true, unknown_tag: unknown_tag(text), ..Self::new(text) }
    }

    /// Returns the next document's entries, or `None` after the last.
    pub fn next_mapping(&mut self) -> Result<Option<Vec<Pair>>, ScanError> {
        if let Some(mark) = self.unknown_tag {
            // The tag is not quoted, because it may be the start of a password.
            return Err(ScanError::new(mark, "a ! at the start of a value is an unknown YAML tag"));
        }
        loop {
            match self.parser.next_token()? {
                (Event::StreamEnd, _) => return Ok(None),
                (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _) => {}
                (event, mark) => {
                    return match &*self.node(event, mark, 0)? {
                        Node::Map(pairs) => Ok(Some(pairs.clone())),
                        Node::Null => Ok(Some(Vec::new())),
                        Node::Scalar(_) | Node::List(_) => {
                            Err(ScanError::new(mark, "the top level must be a mapping of key: value"))
                        }
                    };
                }
            }
        }
    }

    /// Reads the value that starts with `event`.
    fn node(&mut self, event: Event, mark: Marker, depth: usize) -> Result<Rc<Node>, ScanError> {
        let bytes_before = self.expanded_bytes;
        let (node, anchor) = match event {
            _ if depth > MAX_DEPTH => return Err(ScanError::new(mark, "the value is nested too deeply")),
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (node, bytes) =
                    found.ok_or_else(|| ScanError::new(mark, "an anchor contains its own alias"))?;
                self.count(bytes, mark)?;
                return Ok(node);
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.count(text.len(), mark)?;
                let is_text = style != TScalarStyle::Plain
                    || tag
                        .is_some_and(|tag| standard_name(&tag.handle, &tag.suffix).as_deref() == Some("str"));
                let is_null = !is_text && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (if is_null { Node::Null } else { Node::Scalar(text) }, anchor)
            }
            Event::SequenceStart(anchor, _) => (Node::List(self.list(depth + 1)?), anchor),
            Event::MappingStart(anchor, _) => (Node::Map(self.mapping(depth + 1)?), anchor),
            _ => return Err(ScanError::new(mark, "expected a value")),
        };
        let node = Rc::new(node);
        self.count(NODE_BYTES, mark)?;
        self.anchors.insert(anchor, (node.clone(), self.expanded_bytes - bytes_before));
        Ok(node)
    }

    fn count(&mut self, bytes: usize, mark: Marker) -> Result<(), ScanError> {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        if self.is_strict && self.expanded_bytes > MAX_EXPANDED_BYTES {
            let text = format!("aliases may expand a file to at most {} MiB", MAX_EXPANDED_BYTES >> 20);
            return Err(ScanError::new(mark, &text));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, ScanError> {
        let mut items = Vec::new();
        loop {
            match self.parser.next_token()? {
                (Event::SequenceEnd, _) => return Ok(items),
                (event, mark) => items.push(self.node(event, mark, depth)?),
            }
        }
    }

    /// A later entry replaces an earlier one. In etcd, even a merged entry does. Of merged mappings, the first wins.
    fn mapping(&mut self, depth: usize) -> Result<Vec<Pair>, ScanError> {
        let mut stated = HashSet::new();
        let mut entries = Entries::default();
        loop {
            let (event, mark) = self.parser.next_token()?;
            if event == Event::MappingEnd {
                break;
            }
            let is_quoted =
                matches!(&event, Event::Scalar(_, style, _, None) if *style != TScalarStyle::Plain);
            let Node::Scalar(key) = &*self.node(event, mark, depth)? else {
                return Err(ScanError::new(mark, "a key must be a scalar"));
            };
            let key = crate::text::trim(key).to_owned();
            // etcd's file may have unknown keys, so this one would be ignored.
            if key.contains('\u{FEFF}') {
                return Err(ScanError::new(mark, "a key contains a byte order mark (U+FEFF); remove it"));
            }
            if self.is_strict && !stated.insert(key.clone()) {
                return Err(ScanError::new(mark, &format!("the key {key} is repeated")));
            }
            let (event, value_mark) = self.parser.next_token()?;
            let value = self.node(event, value_mark, depth)?;
            if key != MERGE_KEY || (self.is_strict && is_quoted) {
                entries.set(Pair { key, line: mark.line(), value });
                continue;
            }
            let merged =
                if let Node::List(items) = &*value { &items[..] } else { std::slice::from_ref(&value) };
            for mapping in merged.iter().rev() {
                let Node::Map(pairs) = &**mapping else {
                    return Err(ScanError::new(mark, "<< needs a mapping or a list of mappings"));
                };
                for pair in pairs {
                    if !(self.is_strict && stated.contains(&pair.key)) {
                        entries.set(pair.clone());
                    }
                }
            }
        }
        Ok(entries.into_pairs())
    }
}

/// The entries of a mapping, in the order in which they were last set.
#[derive(Default)]
struct Entries {
    by_key: HashMap<String, (usize, Pair)>,
    count: usize,
}

impl Entries {
    fn set(&mut self, pair: Pair) {
        self.count += 1;
        self.by_key.insert(pair.key.clone(), (self.count, pair));
    }

    fn into_pairs(self) -> Vec<Pair> {
        let mut numbered = Vec::from_iter(self.by_key.into_values());
        numbered.sort_by_key(|(number, _)| *number);
        numbered.into_iter().map(|(_, pair)| pair).collect()
    }
}

/// Scans the tokens, because the parser's event for a tag without a value has the position of the next line.
fn unknown_tag(text: &str) -> Option<Marker> {
    Scanner::new(text.chars()).find_map(|Token(mark, token)| {
        let TokenType::Tag(handle, suffix) = token else { return None };
        standard_name(&handle, &suffix).is_none_or(|name| !KNOWN_TAGS.contains(&&*name)).then_some(mark)
    })
}

/// Returns `str` for `!!str`, also in its long form.
fn standard_name(handle: &str, suffix: &str) -> Option<String> {
    let prefix = if handle == "!!" { STANDARD_PREFIX } else { handle };
    format!("{prefix}{suffix}").strip_prefix(STANDARD_PREFIX).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of_a(mut documents: Documents<'_>) -> Option<String> {
        let pair = documents.next_mapping().unwrap().unwrap().into_iter().find(|pair| pair.key == "a")?;
        let Node::Scalar(text) = &*pair.value else { panic!("a is no scalar") };
        Some(text.clone())
    }

    #[test]
    fn a_stated_key_wins_over_a_merged_one_except_in_etcd() {
        for (text, strict, in_etcd) in [
            ("<<: {a: merged}\na: own", Some("own"), "own"),
            ("a: own\n<<: {a: merged}", Some("own"), "merged"),
            ("<<: [{a: first}, {a: second}]", Some("first"), "first"),
            ("'<<': {a: merged}", None, "merged"),
        ] {
            assert_eq!(value_of_a(Documents::strict(text)).as_deref(), strict, "{text}");
            assert_eq!(value_of_a(Documents::new(text)).unwrap(), in_etcd, "{text}");
        }
    }

    #[test]
    fn a_byte_order_mark_between_joined_files_is_rejected() {
        let error = Documents::new("a: 1\n\u{FEFF}b: 2").next_mapping().err().unwrap();
        assert!(error.info().contains("byte order mark") && error.marker().line() == 2, "{error}");
    }

    #[test]
    fn what_aliases_expand_to_is_limited() {
        for alias in ["*a,", "{<<: *a},"] {
            let text = format!("a: &a {{b: {}}}\nc: [{}]", "x".repeat(20_000), alias.repeat(300));
            let error = Documents::strict(&text).next_mapping().err().unwrap();
            assert!(error.info().contains("at most 4 MiB"), "{error}");
        }
    }
}
