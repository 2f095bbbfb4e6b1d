//! Stores a version of a key in a single allocation: its numeric fields, key and value.
//!
//! Versions make up nearly all the memory of a large store. A [`KeyValue`] needs three allocations, and takes about 50%
//! more memory for a 16-byte key with a 256-byte value. Reads return a `KeyValue` that shares the version's bytes.

use std::array;

use bytes::Bytes;
use meta_types::{KeyValue, LeaseId, Revision};
use smallvec::SmallVec;
use triomphe::ThinArc;

/// A version up to this size is assembled on the stack, without a temporary allocation.
const ON_STACK_BYTES: usize = 512;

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
}

impl Content<'_> {
    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }

    /// Bytes of key and value.
    pub(crate) fn size(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64
    }
}

/// One encoded version of a key. It is reference-counted, so clones share the allocation.
#[derive(Clone)]
pub(crate) struct Version(ThinArc<(), u8>);

impl Version {
    pub(crate) fn new(content: &Content<'_>) -> Self {
        let Content { key, value, create_revision, mod_revision, version, lease, sub } = *content;
        let numbers = [mod_revision, version, create_revision, lease, sub.into(), key.len() as i64];
        let mut bytes = SmallVec::<[u8; ON_STACK_BYTES]>::new();
        numbers.iter().for_each(|number| write_number(&mut bytes, *number as u64));
        bytes.reserve_exact(key.len() + value.len());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Self(ThinArc::from_header_and_slice((), &bytes))
    }

    pub(crate) fn content(&self) -> Content<'_> {
        let mut rest = self.as_ref();
        let [mod_revision, version, create_revision, lease, sub, key_len] =
            array::from_fn(|_| read_number(&mut rest));
        let (key, value) = rest.split_at(key_len as usize);
        Content {
            key,
            value,
            create_revision: create_revision as Revision,
            mod_revision: mod_revision as Revision,
            version: version as i64,
            lease: lease as LeaseId,
            sub: sub as u32,
        }
    }

    /// Decodes only the mod revision, which is stored first to make a search by revision cheap.
    pub(crate) fn mod_revision(&self) -> Revision {
        read_number(&mut self.as_ref()) as Revision
    }

    /// False for a tombstone.
    pub(crate) fn is_live(&self) -> bool {
        let mut numbers = self.as_ref();
        read_number(&mut numbers);
        read_number(&mut numbers) as i64 > 0
    }

    /// Builds a `KeyValue` that shares this version's bytes.
    pub(crate) fn to_key_value(&self) -> KeyValue {
        let Content { key, value, create_revision, mod_revision, version, lease, .. } = self.content();
        let mut whole = Bytes::from_owner(self.clone());
        let value = whole.split_off(whole.len() - value.len());
        let key = whole.split_off(whole.len() - key.len());
        KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

impl AsRef<[u8]> for Version {
    fn as_ref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// Writes a LEB128 varint: seven bits per byte, least significant first.
fn write_number(to: &mut SmallVec<[u8; ON_STACK_BYTES]>, mut number: u64) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

fn read_number(from: &mut &[u8]) -> u64 {
    let (mut number, mut shift) = (0, 0);
    while let Some((byte, rest)) = from.split_first() {
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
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
            let content = Content { key: &key, value: &value, create_revision, mod_revision, version, lease, sub };
            let kept = Version::new(&content);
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
            sub: 0,
        };
        let counts = 2 * size_of::<usize>();
        assert!(counts + Version::new(&content).as_ref().len() <= 320);
        assert_eq!(size_of::<Version>(), size_of::<usize>());
    }
}
