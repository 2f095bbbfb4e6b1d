//! Decodes text as editors and shells save it: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.

use std::{borrow::Cow, io, path::Path};

use thiserror::Error;

/// The bytes are not valid in the encoding that they appear to have.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line} is not valid {encoding}; save the text as UTF-8")]
pub struct DecodeError {
    /// The line of the first invalid byte, from 1.
    pub line: usize,
    /// The detected encoding, such as `UTF-8`.
    pub encoding: &'static str,
}

impl DecodeError {
    fn after(valid: &[u8], encoding: &'static str) -> Self {
        Self { line: valid.split(|&byte| byte == b'\n').count(), encoding }
    }
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes `bytes` and removes the byte order mark. Line ends are not changed.
///
/// Without a mark, zero bytes in the first character identify UTF-16 and UTF-32, as in RFC 4627.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let mut text = match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [1..=0x7F, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes)?,
        [0, 0, 0xFE, 0xFF, ..] | [0, 0, 0, 1..=0x7F, ..] => utf32(bytes, u32::from_be_bytes)?,
        [0xFF, 0xFE, ..] | [1..=0x7F, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xFE, 0xFF, ..] | [0, 1..=0x7F, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => {
            return match std::str::from_utf8(bytes) {
                Ok(text) => Ok(text.trim_start_matches('\u{FEFF}').into()),
                Err(error) => Err(DecodeError::after(&bytes[..error.valid_up_to()], "UTF-8")),
            };
        }
    };
    text.drain(..text.len() - text.trim_start_matches('\u{FEFF}').len());
    Ok(text.into())
}

/// Reads a whole file and [`decode`]s it.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?)?.into_owned())
}

/// Removes the whitespace and the invisible characters that copying and editors leave around a value.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{FEFF}' | '\u{200B}'))
}

/// [`trim`]s a value and removes one pair of quotes around it, which env files and unit files may pass on.
pub fn unquote(text: &str) -> &str {
    let text = trim(text);
    let inside =
        |quote| text.strip_prefix(quote)?.strip_suffix(quote).filter(|inside| !inside.contains(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (units, rest) = bytes.as_chunks();
    collect(char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok), rest, "UTF-16")
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, DecodeError> {
    let (units, rest) = bytes.as_chunks();
    collect(units.iter().copied().map(unit).map(char::from_u32), rest, "UTF-32")
}

/// Joins decoded characters. `None` is an invalid code unit, and `rest` a truncated one.
fn collect(
    characters: impl Iterator<Item = Option<char>>,
    rest: &[u8],
    encoding: &'static str,
) -> Result<String, DecodeError> {
    let mut text = String::new();
    for character in characters {
        text.push(character.ok_or_else(|| DecodeError::after(text.as_bytes(), encoding))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(DecodeError::after(text.as_bytes(), encoding)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unicode_encoding_gives_the_same_text() {
        let clean = "a = \"é😀\"\r\n";
        for text in [clean.to_owned(), format!("\u{FEFF}{clean}")] {
            let encoded: [Vec<u8>; 5] = [
                text.bytes().collect(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for bytes in encoded {
                assert_eq!(decode(&bytes).unwrap(), clean, "{bytes:x?}");
            }
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn an_error_names_the_line_and_the_encoding() {
        let error = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert!(error(b"a\n# caf\xE9\n").starts_with("line 2 is not valid UTF-8"));
        assert!(error(b"\xFF\xFEa\0\n\0b").starts_with("line 2 is not valid UTF-16"));
        assert!(error(b"\xFF\xFE\0\xD8a\0").starts_with("line 1 is not valid UTF-16"));
    }
}
