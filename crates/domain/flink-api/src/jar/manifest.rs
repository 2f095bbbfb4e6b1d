//! Parses the main section of a JAR manifest. Where the JVM rejects a malformed line, this parser skips it.

use std::io::{BufRead, BufReader, Read};

/// Bytes read of the main section. The JVM's default limit for a whole manifest is lower. The per-entry sections,
/// which make the manifest of a signed JAR large, are not read.
pub(super) const MAX_MAIN_SECTION_BYTES: u64 = 16 << 20;
/// The limits on the number of entry classes and on the length of each, because they are stored in a record.
pub(super) const MAX_ENTRY_CLASSES: usize = 64;
pub(super) const MAX_CLASS_BYTES: usize = 4096;
/// Attributes that the JVM applies under `-jar` and ignores under `-cp`.
const LAUNCH_ATTRIBUTES: [&str; 4] =
    ["Add-Opens", "Add-Exports", "Launcher-Agent-Class", "Enable-Native-Access"];

/// The main attributes of a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// One attribute per line, with continuation lines joined. A map would multiply the size of a hostile manifest.
    lines: String,
    /// The last attribute if the manifest ends without a line break. The JVM ignores it.
    unterminated: String,
}

impl Manifest {
    /// Reads up to the first empty line. Lines end with CR LF, LF or CR. A read error ends the manifest.
    pub(crate) fn read(manifest: impl Read) -> Self {
        let lines = unfold(BufReader::new(manifest.take(MAX_MAIN_SECTION_BYTES)));
        // Decode after joining: a continuation may split a multi-byte character.
        let (text, _) = encoding_rs::UTF_8.decode_with_bom_removal(&lines);
        let (lines, unterminated) = text.rsplit_once('\n').unwrap_or(("", &text));
        Self { lines: lines.to_owned(), unterminated: unterminated.to_owned() }
    }

    /// Names and untrimmed values in the order of the file, duplicates included.
    pub fn attributes(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        attributes(&self.lines)
    }

    /// The trimmed value of an attribute. Names are case-insensitive, and the last duplicate wins.
    pub fn get(&self, name: &str) -> Option<&str> {
        value(&self.lines, name)
    }

    /// The classes of `program-class` (a comma-separated list, from Flink), or else of `Main-Class`.
    pub fn entry_classes(&self) -> Vec<String> {
        let values = [&self.lines, &self.unterminated].into_iter().flat_map(|lines| {
            ["program-class", "Main-Class"].into_iter().filter_map(|name| value(lines, name))
        });
        values.map(class_names).find(|classes| !classes.is_empty()).unwrap_or_default()
    }

    /// Whether `java -jar` would start this JAR differently from `java -cp`.
    pub fn has_launch_attributes(&self) -> bool {
        self.attributes().any(|(name, _)| LAUNCH_ATTRIBUTES.iter().any(|it| it.eq_ignore_ascii_case(name)))
    }
}

/// Returns the lines before the first empty one, with continuations joined and LF as the line break.
fn unfold(mut manifest: impl BufRead) -> Vec<u8> {
    let (mut lines, mut chunk, mut line) = (Vec::new(), Vec::new(), Vec::new());
    let mut has_more = true;
    while has_more {
        // What was read before an error counts: the JVM tolerates a compressed stream with a broken end.
        has_more = manifest.read_until(b'\n', &mut chunk).is_ok_and(|read| read > 0);
        let mut rest = chunk.as_slice();
        // A remaining LF belongs to the CR before it.
        while (rest != b"\n" || chunk.len() == 1) && rest.read_until(b'\r', &mut line).is_ok_and(|n| n > 0) {
            let is_terminated = line.pop_if(|last| matches!(last, b'\r' | b'\n')).is_some();
            match line.as_slice() {
                [] => return lines,
                [b' ', continuation @ ..] => {
                    lines.pop();
                    lines.extend_from_slice(continuation);
                }
                first => lines.extend_from_slice(first),
            }
            lines.extend(is_terminated.then_some(b'\n'));
            line.clear();
        }
        chunk.clear();
    }
    lines
}

fn attributes(lines: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    let pairs = lines.split('\n').filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.trim(), value.strip_prefix(' ').unwrap_or(value)))
}

fn value<'a>(lines: &'a str, wanted: &str) -> Option<&'a str> {
    attributes(lines).rfind(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| trim(value))
}

fn class_names(list: &str) -> Vec<String> {
    let is_name =
        |class: &&str| (1..=MAX_CLASS_BYTES).contains(&class.len()) && !class.contains(char::is_control);
    list.split(',').map(trim).filter(is_name).take(MAX_ENTRY_CLASSES).map(str::to_owned).collect()
}

/// Trims what Java's `String.trim` does, and Unicode spaces.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ' || c.is_whitespace())
}
