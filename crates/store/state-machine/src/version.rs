//! Stores a version of a key in a single allocation: its numeric fields, key and value.
//!
//! Versions make up nearly all the memory of a large store. A [`KeyValue`] needs three allocations, and takes about 50%
//! more memory for a 16-byte key with a 256-byte value. Reads return a `KeyValue` that shares the version's bytes.
//!
//! Incremental checkpoints hold these bytes, so the encoding is frozen. The numbers are LEB128 varints.
//!
//! ```text
//! 00 | mod revision | version | create revision | lease | sub | key length | key | value
//! 01 | the same numbers | key | value length u32le | digest of the key and the value u64le
//! ```

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use kv_types::{KeyValue, LeaseId, Revision};
use smallvec::SmallVec;
use triomphe::ThinArc;

use crate::hash::{of_key, of_key_and_value};

const IN_MEMORY: u8 = 0;
const STORED: u8 = 1;
/// Bytes that a stored version has in place of its value.
const REFERENCE_BYTES: usize = 12;
/// A version up to this size is assembled on the stack, without a temporary allocation.
const ON_STACK_BYTES: usize = 512;

/// Identifies a version on every replica of a cluster: its revision, and a number that is unique within that revision.
pub type VersionId = (Revision, u64);

/// What a version knows of a value that is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reference {
    len: u32,
    pub(crate) digest: u64,
}

/// The fields of one version of a key, borrowed from the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Content<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value; empty for a tombstone.
    pub value: &'a [u8],
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// The number of puts since the key was created. 0 marks a tombstone, which has only a key and a mod revision.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: LeaseId,
    /// The index among the events of its revision.
    pub(crate) sub: u32,
    /// Set if the value is on disk, and `value` is therefore empty.
    pub(crate) stored: Option<Reference>,
}

impl Content<'_> {
    /// The length of the value, whether it is in memory or on disk.
    pub fn value_len(&self) -> usize {
        self.stored.map_or(self.value.len(), |stored| stored.len as usize)
    }

    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }

    /// Bytes of key and value.
    pub(crate) fn size(&self) -> u64 {
        (self.key.len() + self.value_len()) as u64
    }
}

/// One encoded version of a key. It is reference-counted, so clones share the allocation.
#[derive(Clone)]
pub struct Version(ThinArc<(), u8>);

impl Version {
    pub(crate) fn new(content: &Content<'_>) -> Self {
        let Content { key, value, create_revision, mod_revision, version, lease, sub, stored } = *content;
        let numbers = [mod_revision, version, create_revision, lease, sub.into(), key.len() as i64];
        let mut bytes = SmallVec::<u8, ON_STACK_BYTES>::new();
        bytes.push(if stored.is_some() { STORED } else { IN_MEMORY });
        numbers.iter().for_each(|number| write_number(&mut bytes, *number as u64));
        bytes.reserve_exact(key.len() + value.len());
        bytes.extend_from_slice_copy(key);
        bytes.extend_from_slice_copy(value);
        if let Some(Reference { len, digest }) = stored {
            bytes.extend_from_slice_copy(&len.to_le_bytes());
            bytes.extend_from_slice_copy(&digest.to_le_bytes());
        }
        Self(ThinArc::from_header_and_slice((), &bytes))
    }

    /// Returns a version that has only a key, to search with.
    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self::new(&Content { key, ..Content::default() })
    }

    /// Returns where the key is in the bytes that `as_ref` returns.
    pub(crate) fn place_of_key(&self) -> Range<u32> {
        let key = self.content().key;
        let start = key.as_ptr().addr() - self.as_ref().as_ptr().addr();
        start as u32..(start + key.len()) as u32
    }

    #[cfg(test)]
    pub(crate) fn holders(&self) -> usize {
        ThinArc::strong_count(&self.0)
    }

    /// Decodes the bytes that `as_ref` returned. Returns `None` if they are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let [.., key_len] = read_numbers(&mut rest);
        let value = rest.get(usize::try_from(key_len).ok().filter(|len| *len > 0)?..)?;
        let is_valid = *kind == IN_MEMORY || (*kind == STORED && value.len() == REFERENCE_BYTES);
        is_valid.then(|| Self(ThinArc::from_header_and_slice((), bytes)))
    }

    /// Returns the version's id.
    pub fn id(&self) -> VersionId {
        let Content { key, mod_revision, sub, .. } = self.content();
        // Restores up to feature level 4 set `sub` to 0 in all versions, so only the key tells those apart.
        (mod_revision, if sub == 0 { of_key(key) | 1 << 63 } else { sub.into() })
    }

    /// True if the value is on disk.
    pub fn is_stored(&self) -> bool {
        self.as_ref()[0] == STORED
    }

    /// Returns the same version without its value.
    pub fn to_stored(&self) -> Self {
        let content = self.content();
        let reference = Reference { len: content.value_len() as u32, digest: of_key_and_value(&content) };
        Self::new(&Content { value: &[], stored: Some(reference), ..content })
    }

    /// Returns this stored version with its value, or `None` if `value` is another one.
    pub fn with_value(&self, value: &[u8]) -> Option<Self> {
        let stored = self.content();
        let content = Content { value, stored: None, ..stored };
        (of_key_and_value(&content) == of_key_and_value(&stored)).then(|| Self::new(&content))
    }

    /// Returns the version's fields. The value of a stored version is empty.
    pub fn content(&self) -> Content<'_> {
        let mut rest = &self.as_ref()[1..];
        let [mod_revision, version, create_revision, lease, sub, key_len] = read_numbers(&mut rest);
        let (key, mut value) = rest.split_at(key_len as usize);
        let stored =
            self.is_stored().then(|| Reference { len: value.get_u32_le(), digest: value.get_u64_le() });
        Content {
            key,
            value,
            create_revision: create_revision as Revision,
            mod_revision: mod_revision as Revision,
            version: version as i64,
            lease: lease as LeaseId,
            sub: sub as u32,
            stored,
        }
    }

    /// Decodes only the mod revision, which is stored first to make a search by revision cheap.
    pub(crate) fn mod_revision(&self) -> Revision {
        read_number(&mut &self.as_ref()[1..]) as Revision
    }

    /// False for a tombstone.
    pub(crate) fn is_live(&self) -> bool {
        let mut numbers = &self.as_ref()[1..];
        read_number(&mut numbers);
        read_number(&mut numbers) as i64 > 0
    }

    /// Builds a `KeyValue` that shares this version's bytes. The value of a stored version is empty.
    pub(crate) fn to_key_value(&self) -> KeyValue {
        let Content { key, value, create_revision, mod_revision, version, lease, .. } = self.content();
        let mut whole = Bytes::from_owner(self.clone());
        if self.is_stored() {
            whole.truncate(whole.len() - REFERENCE_BYTES);
        }
        let value = whole.split_off(whole.len() - value.len());
        let key = whole.split_off(whole.len() - key.len());
        KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

impl AsRef<[u8]> for Version {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// Writes a LEB128 varint: seven bits per byte, least significant first.
fn write_number(to: &mut SmallVec<u8, ON_STACK_BYTES>, mut number: u64) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

/// Reads the numbers that precede the key.
#[inline]
fn read_numbers(from: &mut &[u8]) -> [u64; 6] {
    let mut next = || read_number(from);
    [next(), next(), next(), next(), next(), next()]
}

#[inline]
fn read_number(from: &mut &[u8]) -> u64 {
    let (mut number, mut shift) = (0, 0);
    while let Some((byte, rest)) = from.split_first() {
        *from = rest;
        number |= u64::from(byte & 0x7f).unbounded_shl(shift);
        if *byte < 0x80 {
            break;
        }
        shift += 7;
    }
    number
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_version_says_what_it_was_made_of(
            key in prop::collection::vec(any::<u8>(), 0..300),
            value in prop::collection::vec(any::<u8>(), 0..600),
            numbers in any::<[i64; 4]>(),
            sub in any::<u32>(),
        ) {
            let [create_revision, mod_revision, version, lease] = numbers;
            let content = Content { key: &key, value: &value, create_revision, mod_revision, version, lease, sub, stored: None };
            let kept = Version::new(&content);
            let stored = kept.to_stored();
            prop_assert_eq!(stored.id(), kept.id());
            prop_assert_eq!(crate::hash::of_version(&stored.content()), crate::hash::of_version(&content));
            let loaded = stored.with_value(&value).unwrap();
            prop_assert_eq!(loaded.content(), content);
            prop_assert!(stored.with_value(b"another value").is_none());
            prop_assert_eq!(kept.content(), content);
            prop_assert_eq!(kept.mod_revision(), mod_revision);
            let shown = KeyValue {
                key: key.clone().into(), value: value.clone().into(), create_revision, mod_revision, version, lease,
            };
            prop_assert_eq!(kept.to_key_value(), shown);
            prop_assert_eq!(kept.is_live(), version > 0);
        }
    }

    /// The allocator has pieces of 320 bytes, and then of 384.
    #[test]
    fn a_version_takes_few_bytes_more_than_its_key_and_value() {
        let (key, value) = ([1; 16], [2; 256]);
        let revision = 3_000_000;
        let content = Content {
            key: &key,
            value: &value,
            create_revision: revision,
            mod_revision: revision,
            version: 9,
            lease: 0,
            ..Content::default()
        };
        let counts = 2 * size_of::<usize>();
        assert!(counts + Version::new(&content).as_ref().len() <= 320);
        assert_eq!(size_of::<Version>(), size_of::<usize>());
    }
}
