//! Makes the `:authority` that gRPC's C library (Python, C++, Ruby) sends over a Unix socket acceptable.
//!
//! That library sends the percent-encoded path, such as `run%2Fetcd.sock`. The `http` crate rejects `%` in a host, so
//! every call would be reset. Each `%` is therefore replaced with `-` before the header block is decoded. The length
//! stays the same, so HPACK's table stays in step with the client's. Only the library's own encoding is recognized: a
//! literal name and a literal value, without Huffman coding.

/// The header's name after its length. No other name or value has this sequence, because it starts with a line feed.
const NAME: &[u8] = b"\x0a:authority";
/// A first length byte with this value is continued in the next byte. A higher one marks Huffman coding.
const LONG: u8 = 127;

/// The position within a header block.
#[derive(Clone, Copy)]
pub(super) enum AuthorityRepair {
    /// This many bytes of [`NAME`] have matched.
    Name(usize),
    Length,
    LongLength,
    /// This many bytes of the value are left.
    Value(usize),
}

impl AuthorityRepair {
    pub(super) const START: Self = Self::Name(0);

    /// Repairs the next bytes of a header block in place.
    pub(super) fn apply(&mut self, block: &mut [u8]) {
        for byte in block {
            if matches!(self, Self::Value(_)) && *byte == b'%' {
                *byte = b'-';
            }
            *self = match (*self, *byte) {
                (Self::Name(matched), byte) if byte != NAME[matched] => Self::Name((byte == NAME[0]).into()),
                (Self::Name(matched), _) if matched + 1 < NAME.len() => Self::Name(matched + 1),
                (Self::Name(_), _) => Self::Length,
                (Self::Length, LONG) => Self::LongLength,
                (Self::Length, length @ 1..LONG) => Self::Value(length.into()),
                (Self::LongLength, more @ 0..=LONG) => Self::Value((LONG + more).into()),
                (Self::Value(left @ 2..), _) => Self::Value(left - 1),
                (Self::Length | Self::LongLength | Self::Value(_), _) => Self::START,
            };
        }
    }
}
