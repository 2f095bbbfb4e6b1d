//! Stores the keys of the tree without a second copy of their bytes.
//!
//! A short key is inline, so that comparing it follows no pointer. A long key in a leaf points into the key's newest
//! version. Each write must therefore replace it, or it would keep an old value in memory.

use std::cmp::Ordering;
use std::num::NonZeroU8;
use std::ops::{Deref, Range};

use bytes::Bytes;

use crate::tree::Key;
use crate::version::Version;

/// Maximum length of an inline key.
const SHORT: usize = 23;

/// A key in the tree.
#[derive(Clone)]
pub(crate) enum TreeKey {
    Short(ShortKey),
    /// A version, and the place of the key in its bytes.
    Long(Version, Range<u32>),
}

#[derive(Clone)]
pub(crate) struct ShortKey {
    /// The key, padded with zeros.
    padded: [u8; SHORT],
    /// It is never zero, which leaves that value to the tag of [`TreeKey`].
    len_plus_one: NonZeroU8,
}

impl ShortKey {
    fn new(key: &[u8]) -> Option<Self> {
        let mut padded = [0; SHORT];
        padded.get_mut(..key.len())?.copy_from_slice(key);
        Some(Self { padded, len_plus_one: NonZeroU8::MIN.saturating_add(key.len() as u8) })
    }

    /// Returns integers that compare as the key's bytes do.
    #[inline]
    fn words(&self) -> (u64, u64, u64) {
        let (front, back) = (self.padded.as_chunks().0, self.padded.as_rchunks().1);
        let last = u64::from_be_bytes(back[1]) << 8 | u64::from(self.len_plus_one.get());
        (u64::from_be_bytes(front[0]), u64::from_be_bytes(front[1]), last)
    }
}

impl TreeKey {
    /// Returns the key of a version. A long key keeps that version in memory.
    pub(crate) fn of(version: &Version) -> Self {
        ShortKey::new(version.content().key).map_or_else(|| Self::long(version.clone()), Self::Short)
    }

    /// Points a long key at another version of the same key.
    pub(crate) fn move_to(&mut self, version: &Version) {
        if let Self::Long(..) = self {
            *self = Self::long(version.clone());
        }
    }

    fn long(version: Version) -> Self {
        let place = version.place_of_key();
        Self::Long(version, place)
    }
}

impl Key for TreeKey {
    fn to_bound(&self) -> Self {
        Self::from(&**self)
    }
}

impl From<&Bytes> for TreeKey {
    fn from(key: &Bytes) -> Self {
        Self::from(&key[..])
    }
}

impl From<&[u8]> for TreeKey {
    fn from(key: &[u8]) -> Self {
        ShortKey::new(key).map_or_else(|| Self::long(Version::of_key(key)), Self::Short)
    }
}

impl Deref for TreeKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(short) => &short.padded[..usize::from(short.len_plus_one.get() - 1)],
            Self::Long(version, place) => &version.as_ref()[place.start as usize..place.end as usize],
        }
    }
}

impl Ord for TreeKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Short(one), Self::Short(other)) => one.words().cmp(&other.words()),
            _ => (**self).cmp(&**other),
        }
    }
}

impl PartialOrd for TreeKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for TreeKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for TreeKey {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Few different bytes and lengths around the border, so that many keys begin alike.
        #[test]
        fn keys_compare_as_their_bytes(keys in prop::collection::vec(prop::collection::vec(0u8..2, 0..26), 2)) {
            let [one, other] = [&keys[0], &keys[1]].map(|key| TreeKey::from(&Bytes::from(key.clone())));
            prop_assert_eq!(&*one, &keys[0][..]);
            prop_assert_eq!(one.cmp(&other), keys[0].cmp(&keys[1]));
        }
    }

    #[test]
    fn the_tag_takes_no_space() {
        assert_eq!(size_of::<TreeKey>(), SHORT + 1);
    }
}
