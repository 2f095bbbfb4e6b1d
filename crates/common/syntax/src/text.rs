//! Decodes the bytes of files and request bodies: UTF-8, or UTF-16 with a byte order mark. No encoding is guessed.

use std::{borrow::Cow, io, path::Path};

use thiserror::Error;

/// Why bytes are not text. Lines count from 1.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The bytes are invalid in the encoding that their byte order mark names, or in UTF-8 if they have none.
    #[error("line {line} is not valid {encoding}; save the text as UTF-8")]
    Invalid {
        /// The line of the first invalid byte.
        line: usize,
        /// The encoding, such as `UTF-8`.
        encoding: &'static str,
    },
    /// The text has a NUL character. Other encodings of ASCII text are often valid UTF-8 or UTF-16, but full of these.
    #[error(
        "line {line} has a NUL character, as in UTF-32 or in UTF-16 without a byte order mark; save the text as UTF-8"
    )]
    Nul {
        /// The line of the first NUL character.
        line: usize,
    },
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes `bytes` and removes the byte order mark. Line ends are not changed.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let (text, encoding, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |character| text.split(character).next().unwrap_or_default().split('\n').count();
    if text.contains('\0') {
        return Err(DecodeError::Nul { line: line_of('\0') });
    }
    if is_invalid {
        let line = line_of(char::REPLACEMENT_CHARACTER);
        return Err(DecodeError::Invalid { line, encoding: encoding.name() });
    }
    Ok(text)
}

/// Reads a whole file and [`decode`]s it.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?)?.into_owned())
}

/// Converts the line ends CRLF and CR to LF.
pub fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Removes the whitespace around a value, including the zero-width spaces that come with text from a web page.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{200B}')
}

/// [`trim`]s a value and removes one pair of quotes around it, which env files and unit files may pass on.
pub fn unquote(text: &str) -> &str {
    let text = trim(text);
    let inside =
        |quote| text.strip_prefix(quote)?.strip_suffix(quote).filter(|inside| !inside.contains(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = \"é😀\"\r\n";

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|order| text.encode_utf16().flat_map(order).collect())
    }

    fn utf32(text: &str) -> [Vec<u8>; 2] {
        [u32::to_le_bytes, u32::to_be_bytes]
            .map(|order| text.chars().map(u32::from).flat_map(order).collect())
    }

    #[test]
    fn utf8_and_utf16_with_a_byte_order_mark_give_the_same_text() {
        let marked = format!("\u{FEFF}{TEXT}");
        for bytes in utf16(&marked).into_iter().chain([TEXT.into(), marked.clone().into()]) {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:x?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn utf32_and_utf16_without_a_byte_order_mark_are_rejected() {
        for text in [TEXT, "a"] {
            for bytes in [utf16(text), utf32(text), utf32(&format!("\u{FEFF}{text}"))].concat() {
                assert_eq!(decode(&bytes), Err(DecodeError::Nul { line: 1 }), "{bytes:x?}");
            }
        }
        // Windows PowerShell's `>>` appends UTF-16 to a file in UTF-8.
        assert_eq!(decode(b"a\nb\0\n\0"), Err(DecodeError::Nul { line: 2 }));
    }

    #[test]
    fn an_error_names_the_line_and_the_encoding() {
        let error = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(error(b"a\n# caf\xE9\n"), "line 2 is not valid UTF-8; save the text as UTF-8");
        assert!(error(b"\xFF\xFEa\0\n\0b").starts_with("line 2 is not valid UTF-16"));
        assert!(error(b"\xFF\xFE\0\xD8a\0").starts_with("line 1 is not valid UTF-16"));
    }
}
