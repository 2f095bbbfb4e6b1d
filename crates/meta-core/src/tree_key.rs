//! Stores short keys inline in the tree's nodes, so that comparing them follows no pointer.

use std::cmp::Ordering;
use std::ops::Deref;

use bytes::Bytes;

/// Maximum length of an inline key. It uses the space that the pointer to a long key would take.
const SHORT: usize = 23;

/// A key in the tree: inline if it is short, and reference-counted otherwise.
#[derive(Clone)]
pub(crate) enum TreeKey {
    /// The key, zero padding, and the key's length. With this layout, two arrays compare as their keys do.
    Short([u8; SHORT + 1]),
    Long(Bytes),
}

impl From<&Bytes> for TreeKey {
    fn from(key: &Bytes) -> Self {
        Self::short(key).unwrap_or_else(|| Self::Long(key.clone()))
    }
}

impl From<&[u8]> for TreeKey {
    fn from(key: &[u8]) -> Self {
        Self::short(key).unwrap_or_else(|| Self::Long(Bytes::copy_from_slice(key)))
    }
}

impl TreeKey {
    fn short(key: &[u8]) -> Option<Self> {
        let mut short = [0; SHORT + 1];
        short[..SHORT].get_mut(..key.len())?.copy_from_slice(key);
        short[SHORT] = key.len() as u8;
        Some(Self::Short(short))
    }
}

impl Deref for TreeKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(short) => &short[..usize::from(short[SHORT])],
            Self::Long(key) => key,
        }
    }
}

impl Ord for TreeKey {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Short(one), Self::Short(other)) => words(one).cmp(&words(other)),
            _ => (**self).cmp(&**other),
        }
    }
}

/// Converts an inline key to integers that compare as its bytes do.
fn words(short: &[u8; SHORT + 1]) -> [u64; 3] {
    let (words, _) = short.as_chunks::<8>();
    [words[0], words[1], words[2]].map(u64::from_be_bytes)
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
    fn a_short_key_takes_no_more_room_than_a_pointer_to_a_long_one() {
        assert_eq!(size_of::<TreeKey>(), size_of::<Bytes>());
    }
}
