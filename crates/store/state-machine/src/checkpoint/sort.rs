//! Sorts the versions of an incremental checkpoint, which are stored in the order of their revisions, by key.
//!
//! Comparing the versions themselves would miss the CPU cache about 20 times for each. So a part of each key is copied
//! beside its pointer, and only the versions whose parts are equal are sorted again by their next part.

use crate::version::Version;

/// The bytes of a key in one part.
const PART_BYTES: usize = 23;

/// A part of a key, zero padding, and the part's length, as integers that compare as the bytes do.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Part(u64, u64, u64);

impl Part {
    fn of(rest_of_key: &[u8]) -> Self {
        let len = rest_of_key.len().min(PART_BYTES);
        let mut padded = [0; PART_BYTES + 1];
        padded[..len].copy_from_slice(&rest_of_key[..len]);
        padded[PART_BYTES] = len as u8;
        let word = |index: usize| u64::from_be_bytes(padded.as_chunks().0[index]);
        Self(word(0), word(1), word(2))
    }

    fn ends_the_key(self) -> bool {
        usize::from(self.2 as u8) < PART_BYTES
    }
}

/// Sorts by key, and then by revision.
pub(super) fn sorted(versions: Vec<Version>) -> Vec<Version> {
    let mut entries: Vec<_> = versions.into_iter().map(|version| (Part::default(), version)).collect();
    // Each group has keys that are equal up to its offset.
    let mut groups = vec![(&mut entries[..], 0)];
    while let Some((group, offset)) = groups.pop() {
        for (part, version) in group.iter_mut() {
            *part = Part::of(&version.content().key[offset..]);
        }
        group.sort_unstable_by_key(|(part, _)| *part);
        for equal in group.chunk_by_mut(|a, b| a.0 == b.0).filter(|equal| equal.len() > 1) {
            if equal[0].0.ends_the_key() {
                equal.sort_unstable_by_key(|(_, version)| version.mod_revision());
            } else {
                groups.push((equal, offset + PART_BYTES));
            }
        }
    }
    entries.into_iter().map(|(_, version)| version).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::version::Content;

    proptest! {
        /// The keys have long common prefixes of zeros, which look like padding.
        #[test]
        fn versions_are_sorted_by_key_and_revision(
            keys in prop::collection::vec((0..3 * PART_BYTES, prop::collection::vec(0u8..2, 0..3), 1..9i64), 0..200),
        ) {
            let mut expected: Vec<_> =
                keys.into_iter().map(|(zeros, end, revision)| ([vec![0; zeros], end].concat(), revision)).collect();
            let version = |(key, revision): &(Vec<u8>, i64)| {
                Version::new(&Content { key, mod_revision: *revision, ..Content::default() })
            };
            let found = sorted(expected.iter().map(version).collect());
            let found: Vec<_> = found.iter().map(|it| (it.content().key.to_vec(), it.mod_revision())).collect();
            expected.sort();
            prop_assert_eq!(found, expected);
        }
    }
}
