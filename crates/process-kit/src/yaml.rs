//! Parses YAML into a tree that keeps the line of each key. Anchors, merge keys and repeated keys resolve as in etcd.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser};
pub use yaml_rust2::scanner::ScanError;
use yaml_rust2::scanner::{Marker, Scanner, TScalarStyle, Token, TokenType};

/// Maximum nesting of mappings and lists. etcd's keys have four levels.
const MAX_DEPTH: usize = 32;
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
    anchors: HashMap<usize, Rc<Node>>,
    rejects_repeats: bool,
    /// Where the first tag is that a strict reader rejects.
    unknown_tag: Option<Marker>,
}

impl<'a> Documents<'a> {
    /// Starts at the first document of `text`.
    pub fn new(text: &'a str) -> Self {
        let parser = Parser::new_from_str(text);
        Self { parser, anchors: HashMap::new(), rejects_repeats: false, unknown_tag: None }
    }

    /// Like [`Self::new`], but a key that a mapping has twice is an error, and so is a tag such as `!abc`, which would
    /// otherwise be dropped from the start of a value.
    pub fn strict(text: &'a str) -> Self {
        Self { rejects_repeats: true, unknown_tag: unknown_tag(text), ..Self::new(text) }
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
        let (node, anchor) = match event {
            _ if depth > MAX_DEPTH => return Err(ScanError::new(mark, "the value is nested too deeply")),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                return node.ok_or_else(|| ScanError::new(mark, "an anchor contains its own alias"));
            }
            Event::Scalar(text, style, anchor, tag) => {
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
        self.anchors.insert(anchor, node.clone());
        Ok(node)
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

    /// A later entry replaces an earlier one, even if it comes from a merge key. Of merged mappings, the first wins.
    fn mapping(&mut self, depth: usize) -> Result<Vec<Pair>, ScanError> {
        let (mut pairs, mut stated): (Vec<Pair>, _) = (Vec::new(), HashSet::new());
        let mut set = |pair: Pair| {
            pairs.retain(|earlier| earlier.key != pair.key);
            pairs.push(pair);
        };
        loop {
            let (event, mark) = self.parser.next_token()?;
            if event == Event::MappingEnd {
                break;
            }
            let Node::Scalar(key) = &*self.node(event, mark, depth)? else {
                return Err(ScanError::new(mark, "a key must be a scalar"));
            };
            let key = crate::text::trim(key).to_owned();
            if self.rejects_repeats && !stated.insert(key.clone()) {
                return Err(ScanError::new(mark, &format!("the key {key} is repeated")));
            }
            let (event, value_mark) = self.parser.next_token()?;
            let value = self.node(event, value_mark, depth)?;
            if key != "<<" {
                set(Pair { key, line: mark.line(), value });
                continue;
            }
            let merged =
                if let Node::List(items) = &*value { &items[..] } else { std::slice::from_ref(&value) };
            for mapping in merged.iter().rev() {
                let Node::Map(entries) = &**mapping else {
                    return Err(ScanError::new(mark, "<< needs a mapping or a list of mappings"));
                };
                entries.iter().cloned().for_each(&mut set);
            }
        }
        Ok(pairs)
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
