//! Hashes the logical state as the sum of the hashes of its elements, so that an update costs the same at any state
//! size. Replicas compare the hash to detect divergence. It is not cryptographic.
//!
//! The function is part of the checkpoint format. Changing it requires a new layout version.

use kv_types::LeaseId;

use crate::version::Content;

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const FACTOR: u64 = 0xd6e8_feb8_6659_fd93;

/// A 64-bit hash that is computed incrementally from words and byte strings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Digest(u64);

/// The type of an element. It is hashed first, so that different types with equal fields hash differently.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    KeyValue = 1,
    Lease = 2,
    Origin = 3,
    AppliedSeq = 4,
    RetiredBoot = 5,
    Scalars = 6,
    Auth = 7,
}

impl Digest {
    pub(crate) fn new(kind: Kind) -> Self {
        Self(SEED).word(kind as u64)
    }

    pub(crate) fn word(self, word: u64) -> Self {
        let product = u128::from(self.0 ^ word) * u128::from(FACTOR);
        Self(((product as u64) ^ ((product >> 64) as u64)).wrapping_add(SEED))
    }

    pub(crate) fn int(self, int: i64) -> Self {
        self.word(int as u64)
    }

    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        let mut digest = self.word(bytes.len() as u64);
        let (chunks, rest) = bytes.as_chunks::<8>();
        for chunk in chunks {
            digest = digest.word(u64::from_le_bytes(*chunk));
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            digest = digest.word(u64::from_le_bytes(last));
        }
        digest
    }

    /// Returns the hash, after two more rounds that spread the last word over all bits.
    pub(crate) fn end(self) -> u64 {
        self.word(SEED).word(FACTOR).0
    }
}

/// Hashes a key alone.
pub(crate) fn of_key(key: &[u8]) -> u64 {
    Digest::new(Kind::KeyValue).bytes(key).end()
}

/// Returns the state of [`of_version`] after the key and the value. A stored version keeps it in place of its value.
pub(crate) fn of_key_and_value(content: &Content<'_>) -> u64 {
    let computed = || Digest::new(Kind::KeyValue).bytes(content.key).bytes(content.value).0;
    content.stored.map_or_else(computed, |stored| stored.digest)
}

/// Hashes one version of a key.
pub(crate) fn of_version(content: &Content<'_>) -> u64 {
    Digest(of_key_and_value(content))
        .int(content.create_revision)
        .int(content.mod_revision)
        .int(content.version)
        .int(content.lease)
        .end()
}

/// Hashes one lease.
pub(crate) fn of_lease(id: LeaseId, ttl_s: i64, expiry_ms: u64) -> u64 {
    Digest::new(Kind::Lease).int(id).int(ttl_s).word(expiry_ms).end()
}

/// A sum of element hashes: a multiset's hash, independent of the order of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sum(u64);

impl Sum {
    pub(crate) fn add(&mut self, element: u64) {
        self.0 = self.0.wrapping_add(element);
    }

    pub(crate) fn remove(&mut self, element: u64) {
        self.0 = self.0.wrapping_sub(element);
    }

    pub(crate) fn value(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_inputs_differ() {
        let hash = |bytes: &[u8]| Digest::new(Kind::KeyValue).bytes(bytes).end();
        let inputs: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"a", b"b", b"12345678", b"12345678\0"];
        for (n, one) in inputs.iter().enumerate() {
            for other in &inputs[n + 1..] {
                assert_ne!(hash(one), hash(other), "{one:?} {other:?}");
            }
        }
        let pair = |a: &[u8], b: &[u8]| Digest::new(Kind::KeyValue).bytes(a).bytes(b).end();
        assert_ne!(pair(b"ab", b"c"), pair(b"a", b"bc"));
    }

    #[test]
    fn the_function_is_frozen() {
        let content = Content { key: b"k", value: b"value-of-k", version: 1, ..Content::default() };
        assert_eq!(of_version(&content), 11_593_882_121_860_475_843, "recorded in checkpoints");
    }
}
