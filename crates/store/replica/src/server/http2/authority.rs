//! Replaces an `:authority` that the `h2` crate would reject, because gRPC servers accept any.
//!
//! gRPC's C library sends its whole list of addresses, or a percent-encoded socket path. Old versions of etcd's Go client
//! send `#initially=[...]`, or a trailing slash. The replacement is a made-up host name. It has the same encoded length, so
//! the frame stays valid. It is no longer when decoded, so HPACK's table evicts nothing that the client still refers to.
//! The browser guard ignores the authority of a gRPC call, and rejects that name in any other request. An empty
//! authority has no bytes to replace, so its stream is still reset.

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

// Flags of a HEADERS frame, from RFC 9113.
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// The name's index in the static table of RFC 7541. Encoders prefer it to the longer index of a dynamic entry.
const NAME_INDEX: usize = 1;
/// The letter X, whose Huffman code is exactly one byte.
const HUFFMAN_FILLER: u8 = 0xfc;

/// Repairs the payload of a HEADERS frame in place. Pseudo-headers come first, so CONTINUATION frames are not examined.
pub(super) fn repair(flags: u8, payload: &mut [u8]) {
    let start = usize::from(flags & PADDED != 0) + if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
    let Some(value) = (Fields { block: payload, at: start }).find_authority() else { return };
    if !value.is_valid_authority(payload) {
        payload[value.range].fill(if value.is_huffman { HUFFMAN_FILLER } else { b'x' });
    }
}

/// The position of a string in a header block.
struct Literal {
    range: std::ops::Range<usize>,
    is_huffman: bool,
}

impl Literal {
    fn is_valid_authority(&self, block: &[u8]) -> bool {
        let encoded = &block[self.range.clone()];
        if !self.is_huffman {
            return Authority::try_from(encoded).is_ok();
        }
        let mut decoded = Vec::new();
        httlib_huffman::decode(encoded, &mut decoded, DecoderSpeed::FiveBits).is_ok()
            && Authority::try_from(decoded).is_ok()
    }
}

/// Skips through an HPACK block without decoding it. Its methods return `None` at the end of the block.
struct Fields<'a> {
    block: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    /// Returns the literal value of `:authority`. One that comes from the table was repaired when it was added.
    fn find_authority(mut self) -> Option<Literal> {
        loop {
            let name_index = match *self.block.get(self.at)? {
                // An indexed field.
                0x80.. => self.integer(7).map(|_| None)?,
                // A literal that is added to the table.
                0x40.. => Some(self.integer(6)?),
                // A new size of the table.
                0x20.. => self.integer(5).map(|_| None)?,
                _ => Some(self.integer(4)?),
            };
            let is_authority = match name_index {
                None => continue,
                Some(0) => {
                    let name = self.literal()?;
                    self.block[name.range] == *if name.is_huffman { HUFFMAN_NAME } else { NAME }
                }
                Some(index) => index == NAME_INDEX,
            };
            let value = self.literal()?;
            if is_authority {
                return Some(value);
            }
        }
    }

    fn literal(&mut self) -> Option<Literal> {
        let is_huffman = *self.block.get(self.at)? >= 0x80;
        let length = self.integer(7)?;
        let range = self.at..self.at + length;
        self.at = range.end;
        (range.end <= self.block.len()).then_some(Literal { range, is_huffman })
    }

    /// Reads an integer that starts in the low `bits` of a byte. One that exceeds any frame's size ends the search.
    fn integer(&mut self, bits: u8) -> Option<usize> {
        let limit = (1 << bits) - 1;
        let mut value = self.byte()? & limit;
        if value < limit {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn byte(&mut self) -> Option<usize> {
        let byte = *self.block.get(self.at)?;
        self.at += 1;
        Some(byte.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn literal(text: &str, is_huffman: bool) -> Vec<u8> {
        let mut bytes = text.as_bytes().to_vec();
        if is_huffman {
            bytes.clear();
            httlib_huffman::encode(text.as_bytes(), &mut bytes).unwrap();
        }
        let flag = u8::from(is_huffman) << 7;
        let length = match bytes.len() {
            length @ ..127 => vec![flag | length as u8],
            length => vec![flag | 127, u8::try_from(length - 127).unwrap()],
        };
        [length, bytes].concat()
    }

    #[test]
    fn only_an_invalid_authority_changes_in_every_encoding() {
        let long_list = ["10.0.0.1:2379"; 15].join(",");
        let invalid = ["a:1,b:2", "#initially=[a:1;b:2]", "a:1/", "run%2Fetcd.sock", &long_list];
        for is_huffman in [false, true] {
            let name = literal(":authority", is_huffman);
            for field in [vec![0x41], vec![0x01], vec![0x11], [&[0x40][..], &name].concat()] {
                for (flags, prefix) in [(0, &[][..]), (PADDED | PRIORITY, &[0, 0, 0, 0, 0, 0x41])] {
                    // A table size, an indexed field and another literal come first.
                    let before = [prefix, b"\x3f\xe1\x1f\x83\x44\x04/a,\x41", &field].concat();
                    let repaired = |authority| {
                        let sent = [&before[..], &literal(authority, is_huffman), b"\x86"].concat();
                        let mut received = sent.clone();
                        repair(flags, &mut received);
                        assert!(received.starts_with(&before) && received.ends_with(b"\x86"));
                        let value = Fields { block: &received, at: prefix.len() }.find_authority().unwrap();
                        assert!(value.is_valid_authority(&received), "{authority}");
                        received != sent
                    };
                    assert!(invalid.into_iter().all(repaired));
                    assert!(!["store.example:2379", "[::1]:2379"].into_iter().any(repaired));
                }
            }
        }
    }

    #[test]
    fn a_truncated_block_is_left_to_the_decoder() {
        let block = b"\x83\x41\xff\x80\x80\x80\x80\x01a,b:1:2";
        for length in 0..=block.len() {
            let mut received = block[..length].to_vec();
            repair(0, &mut received);
            assert_eq!(received, block[..length]);
        }
    }
}
