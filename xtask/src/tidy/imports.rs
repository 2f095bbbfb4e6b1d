//! Extracts the crate-internal paths that a Rust file names outside its test code, for the check of import cycles.
//!
//! The scan works on tokens and not on a syntax tree, so it also sees paths in macro arguments.

use std::collections::BTreeSet;

/// Keywords that are followed by the name of the item that they declare.
const ITEM_KEYWORDS: &[&str] = &["const", "enum", "fn", "mod", "static", "struct", "trait", "type"];

pub(crate) struct Path<'a> {
    /// The segments, relative to the crate root. A glob ends in `*`.
    pub segments: Vec<&'a str>,
    /// The name that the path binds, if it is part of a `use` declaration.
    pub binds: Option<&'a str>,
    pub line: usize,
}

#[derive(Default)]
pub(crate) struct Source<'a> {
    /// The file name, relative to `src/`.
    pub file: &'a str,
    /// The module that the file defines; empty for the crate root.
    pub module: Vec<&'a str>,
    /// Paths that start with `crate`, `super` or `self`, and in the crate root every imported path.
    pub paths: Vec<Path<'a>>,
    /// Names that the file declares or imports with `pub`.
    pub exports: BTreeSet<&'a str>,
    /// Type names and first segments of paths, which a glob import may have brought into scope.
    pub unqualified: BTreeSet<&'a str>,
    /// Modules that are only compiled for tests.
    pub test_modules: Vec<Vec<&'a str>>,
}

impl<'a> Source<'a> {
    pub(crate) fn parse(file: &'a str, text: &'a str) -> Self {
        let mut module: Vec<_> = file.trim_end_matches(".rs").split('/').collect();
        if module == ["lib"] || module.last() == Some(&"mod") {
            module.pop();
        }
        let mut source = Self { file, module, ..Self::default() };
        source.scan(&mut Tokens { tokens: tokenize(text), position: 0 }, &source.module.clone());
        source
    }

    /// Records the paths and names up to the brace that closes the current block.
    fn scan(&mut self, tokens: &mut Tokens<'a>, module: &[&'a str]) {
        let mut is_pub = false;
        loop {
            let (token, next) = (tokens.peek(0), tokens.peek(1));
            if matches!(token, "crate" | "super" | "self") && next == "::" {
                self.read_paths(tokens, module, false);
                continue;
            }
            tokens.position += 1;
            match token {
                "" | "}" => return,
                "{" => self.scan(tokens, module),
                "#" if tokens.is_cfg_test() => self.skip_test_code(tokens, module),
                "use" => {
                    let bound = self.read_paths(tokens, module, true);
                    self.exports.extend(bound.into_iter().filter(|_| is_pub));
                }
                "mod" if tokens.peek(1) == "{" => {
                    tokens.position += 2;
                    self.scan(tokens, &[module, &[next]].concat());
                }
                "::" | "." if is_word(next) => tokens.position += 1, // Skips a later segment or a member.
                _ if is_pub && ITEM_KEYWORDS.contains(&token) => self.exports.extend([next]),
                _ if next == "::" || token.starts_with(char::is_uppercase) => {
                    self.unqualified.extend([token])
                }
                _ => {}
            }
            // `pub` applies until the item's body or end. The name of a `pub mod` is not an export.
            is_pub = token == "pub" || (is_pub && !matches!(token, ";" | "{" | ":" | "," | "mod"));
        }
    }

    /// Records a path or a group of paths, and returns the names that it binds.
    fn read_paths(&mut self, tokens: &mut Tokens<'a>, module: &[&'a str], is_use: bool) -> Vec<&'a str> {
        let line = tokens.tokens.get(tokens.position).map_or(0, |(_, line)| *line);
        let leaves = tokens.read_use_tree(Vec::new());
        for (written, name) in &leaves {
            if let Some(segments) = resolve(module, written) {
                self.paths.push(Path { segments, binds: is_use.then_some(*name), line });
            }
        }
        leaves.into_iter().map(|(_, name)| name).collect()
    }

    /// Skips the item, field or statement that a `cfg(test)` attribute applies to.
    fn skip_test_code(&mut self, tokens: &mut Tokens<'a>, module: &[&'a str]) {
        if tokens.peek(0) == "!" {
            self.test_modules.push(module.to_vec()); // `#![cfg(test)]` applies to the whole module.
            return;
        }
        let (mut depth, mut is_item) = (0, false);
        loop {
            let token = tokens.peek(0);
            match token {
                "" => return,
                ")" | "]" | "}" if depth == 0 => return,
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => depth -= 1,
                "mod" if depth == 0 => self.test_modules.push([module, &[tokens.peek(1)]].concat()),
                _ => is_item |= token == "impl" || ITEM_KEYWORDS.contains(&token),
            }
            tokens.position += 1;
            if depth == 0 && (matches!(token, ";" | "}") || (token == "," && !is_item)) {
                return;
            }
        }
    }
}

/// Makes a path written in `module` relative to the crate root. Returns `None` for a path like `std::fs` outside the root.
fn resolve<'a>(module: &[&'a str], written: &[&'a str]) -> Option<Vec<&'a str>> {
    if !module.is_empty() && !matches!(written.first(), Some(&("crate" | "super" | "self"))) {
        return None;
    }
    let mut path = module.to_vec();
    for segment in written {
        match *segment {
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            name => path.push(name),
        }
    }
    Some(path)
}

struct Tokens<'a> {
    tokens: Vec<(&'a str, usize)>, // Each token with its line number.
    position: usize,
}

impl<'a> Tokens<'a> {
    /// Returns the empty string past the end of the file.
    fn peek(&self, ahead: usize) -> &'a str {
        self.tokens.get(self.position + ahead).map_or("", |(token, _)| *token)
    }

    fn eat(&mut self, token: &str) -> bool {
        let found = self.peek(0) == token;
        self.position += usize::from(found);
        found
    }

    /// Tells whether the attribute after a `#` is `cfg(test)` or `cfg(all(test, ..))`.
    fn is_cfg_test(&self) -> bool {
        let start = usize::from(self.peek(0) == "!");
        let text: String = (start..start + 7).map(|ahead| self.peek(ahead)).collect();
        text.starts_with("[cfg(test)") || text.starts_with("[cfg(all(test,")
    }

    /// Reads a use tree and returns each of its paths with the name that it binds.
    fn read_use_tree(&mut self, mut path: Vec<&'a str>) -> Vec<(Vec<&'a str>, &'a str)> {
        loop {
            if self.eat("{") {
                let mut leaves = self.read_use_tree(path.clone());
                while self.eat(",") && self.peek(0) != "}" {
                    leaves.extend(self.read_use_tree(path.clone()));
                }
                self.eat("}");
                return leaves;
            }
            if is_word(self.peek(0)) || self.peek(0) == "*" {
                path.push(self.peek(0));
                self.position += 1;
            }
            if !self.eat("::") {
                break;
            }
        }
        let mut name = path.iter().rfind(|segment| **segment != "self").copied().unwrap_or_default();
        if self.peek(0) == "as" && !matches!(self.peek(1), "crate" | "super") {
            name = self.peek(1);
            self.position += 2;
        }
        vec![(path, name)]
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_word_char)
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits the text into words, `::` and single punctuation marks. Drops comments and string and character literals.
fn tokenize(mut rest: &str) -> Vec<(&str, usize)> {
    let (mut tokens, mut line) = (Vec::new(), 1);
    while let Some(first) = rest.chars().next() {
        let ignored = comment_len(rest).or_else(|| literal_len(rest));
        let len = match ignored {
            Some(len) => len,
            None if is_word_char(first) => rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()),
            None if rest.starts_with("::") => 2,
            None => first.len_utf8(),
        };
        let (token, after) = rest.split_at(len);
        if ignored.is_none() && !first.is_whitespace() {
            tokens.push((token, line));
        }
        line += token.matches('\n').count();
        rest = after;
    }
    tokens
}

fn comment_len(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let mut rest = text.strip_prefix("/*")?;
    while !rest.starts_with("*/") {
        let first = rest.chars().next()?;
        let nested = rest.starts_with("/*").then(|| comment_len(rest)).flatten();
        rest = &rest[nested.unwrap_or(first.len_utf8())..];
    }
    Some(text.len() - rest.len() + 2)
}

fn literal_len(text: &str) -> Option<usize> {
    if let Some(raw) = text.strip_prefix(['b', 'c']).unwrap_or(text).strip_prefix('r') {
        let quoted = raw.trim_start_matches('#');
        let end = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        let body = quoted.strip_prefix('"')?;
        return Some(text.len() - body.len() + body.find(&end)? + end.len()); // A raw string.
    }
    let mut chars = text.char_indices();
    let quote = chars.next().map(|(_, c)| c).filter(|c| matches!(c, '"' | '\''))?;
    let is_lifetime = quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'');
    if is_lifetime {
        return None;
    }
    while let Some((offset, c)) = chars.next() {
        if c == quote {
            return Some(offset + 1);
        }
        if c == '\\' {
            chars.next();
        }
    }
    None
}
