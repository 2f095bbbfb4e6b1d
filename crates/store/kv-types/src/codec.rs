//! Encodes values with bincode 2 in an envelope: `magic u8 | version u16 | len u32 | crc32c u32 | body`.
//!
//! bincode is positional, so a released struct is frozen: a new field needs a new struct and a new version. The samples
//! in `testdata/` must always load. bincode is complete but unmaintained, so only this module uses it.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::MAX_ENCODED_BYTES;

/// First byte of every envelope.
pub const MAGIC: u8 = 0xB5;
/// Size of the envelope's header.
pub const HEADER_BYTES: usize = 11;
/// Initial capacity of a body. It fits most bodies and saves about six reallocations.
const INITIAL_CAPACITY: usize = 512;

const CONFIG: Configuration<LittleEndian, Fixint, Limit<MAX_ENCODED_BYTES>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<MAX_ENCODED_BYTES>();

/// An encoding or decoding failure.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum CodecError {
    /// The input is shorter than the header, or its body does not have the declared length.
    #[error("wrong length: found {have} bytes, expected {need}")]
    Short {
        /// The actual length.
        have: usize,
        /// The expected length.
        need: usize,
    },
    /// The input does not start with [`MAGIC`].
    #[error("invalid magic byte {0:#04x}, expected {MAGIC:#04x}")]
    Magic(u8),
    /// The envelope has a version that the caller does not support, usually a newer one.
    #[error("unsupported format version {found} (this binary reads version {supported}): use a newer binary")]
    Version {
        /// The version in the envelope.
        found: u16,
        /// The version that the caller expects.
        supported: u16,
    },
    /// The body exceeds [`MAX_ENCODED_BYTES`].
    #[error("length {0} exceeds the limit of {MAX_ENCODED_BYTES} bytes")]
    TooLarge(usize),
    /// The body does not match its checksum.
    #[error("checksum mismatch: computed {found:#010x}, expected {expected:#010x}")]
    Checksum {
        /// The checksum computed from the body.
        found: u32,
        /// The checksum in the header.
        expected: u32,
    },
    /// The body is not a valid encoding of the expected type.
    #[error("body cannot be decoded: {0}")]
    Body(String),
}

/// Encodes `value` without an envelope, for containers that have their own length and checksum.
pub fn encode_body<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut body = Vec::with_capacity(INITIAL_CAPACITY);
    bincode::serde::encode_into_std_write(value, &mut body, CONFIG)
        .map_err(|e| CodecError::Body(e.to_string()))?;
    Ok(body)
}

/// Decodes a body without an envelope and rejects trailing bytes. The result may borrow from `body`.
pub fn decode_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, CodecError> {
    if body.len() > MAX_ENCODED_BYTES {
        return Err(CodecError::TooLarge(body.len()));
    }
    let (value, used) = bincode::serde::borrow_decode_from_slice(body, CONFIG)
        .map_err(|e| CodecError::Body(e.to_string()))?;
    if used != body.len() {
        return Err(CodecError::Body(format!("{} trailing bytes", body.len() - used)));
    }
    Ok(value)
}

/// Encodes `value` in an envelope of `version`.
pub fn encode<T: Serialize>(version: u16, value: &T) -> Result<Vec<u8>, CodecError> {
    let body = encode_body(value)?;
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.push(MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    out.extend_from_slice(&body);
    Ok(out)
}

/// Decodes an envelope, which must have exactly `version` and span all of `bytes`.
pub fn decode<T: DeserializeOwned>(version: u16, bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() < HEADER_BYTES {
        return Err(CodecError::Short { have: bytes.len(), need: HEADER_BYTES });
    }
    if bytes[0] != MAGIC {
        return Err(CodecError::Magic(bytes[0]));
    }
    let found = u16::from_le_bytes([bytes[1], bytes[2]]);
    if found != version {
        return Err(CodecError::Version { found, supported: version });
    }
    let len = u32::from_le_bytes([bytes[3], bytes[4], bytes[5], bytes[6]]) as usize;
    if len > MAX_ENCODED_BYTES {
        return Err(CodecError::TooLarge(len));
    }
    let body = &bytes[HEADER_BYTES..];
    if body.len() != len {
        return Err(CodecError::Short { have: body.len(), need: len });
    }
    let expected = u32::from_le_bytes([bytes[7], bytes[8], bytes[9], bytes[10]]);
    let sum = crc32c::crc32c(body);
    if sum != expected {
        return Err(CodecError::Checksum { found: sum, expected });
    }
    decode_body(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_rejected() {
        let good = encode(3, &(7u64, vec![1u8, 2, 3])).unwrap();
        assert_eq!(decode::<(u64, Vec<u8>)>(3, &good).unwrap(), (7, vec![1, 2, 3]));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(u64, Vec<u8>)>(3, &bad).is_err(), "bit {bit} went unnoticed");
        }
    }

    #[test]
    fn a_length_bomb_is_rejected() {
        let mut body = vec![0xff; 8];
        body.extend_from_slice(&[0; 16]);
        assert!(decode_body::<Vec<u8>>(&body).is_err());
    }
}
