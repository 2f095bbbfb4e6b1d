//! Reads a key range in order, one page at a time, at a single revision.

use std::{sync::Arc, vec};

use kv_client::{EtcdKv, Kv as _, KvError};
use kv_types::{KeyRange, KeyValue, RangeRequest, Revision};
use records::kinds::protection::overlaps_of_range;

use super::Key;

/// Maximum number of keys per range request.
const PAGE: i64 = 1000;

/// A cursor over the keys of a range.
pub(crate) struct Content {
    kv: EtcdKv,
    range: KeyRange,
    revision: Revision,
    page: vec::IntoIter<Arc<KeyValue>>,
    last: Option<Key>,
    is_over: bool,
}

impl Content {
    /// Reads at the revision that is current at the first request.
    pub(crate) fn new(kv: EtcdKv, range: KeyRange) -> Self {
        Self::at(kv, range, 0)
    }

    /// Reads at `revision`.
    pub(crate) fn at(kv: EtcdKv, range: KeyRange, revision: Revision) -> Self {
        Self { kv, range, revision, page: Vec::new().into_iter(), last: None, is_over: false }
    }

    /// Returns the revision that is being read, or 0 if it is not known yet.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next key, and fetches another page if needed.
    pub(crate) async fn next(&mut self) -> Result<Option<Arc<KeyValue>>, KvError> {
        loop {
            if let Some(kv) = self.page.next() {
                self.last = Some(kv.key.clone());
                return Ok(Some(kv));
            }
            if self.is_over {
                return Ok(None);
            }
            let mut range = self.range.clone();
            if let Some(last) = &self.last {
                // The smallest key that sorts after `last`.
                range.key = [last.as_ref(), b"\0"].concat().into();
            }
            let request =
                RangeRequest { range, limit: PAGE, revision: self.revision, ..RangeRequest::default() };
            let found = self.kv.range(request).await?;
            if self.revision == 0 {
                self.revision = found.revision;
            }
            self.is_over = !found.value.more;
            self.page = found.value.kvs.into_iter();
        }
    }
}

/// A summary of a range, for comparing two stores.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Digest {
    /// Number of keys.
    pub keys: u64,
    /// The BLAKE3 hash of all length-prefixed keys and values, in hexadecimal.
    pub hash: String,
}

/// Reads the whole range and hashes it.
pub(crate) async fn digest(mut content: Content) -> Result<Digest, KvError> {
    let (mut keys, mut hash) = (0, blake3::Hasher::new());
    while let Some(kv) = content.next().await? {
        keys += 1;
        for part in [&kv.key, &kv.value] {
            hash.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
    }
    Ok(Digest { keys, hash: hash.finalize().to_hex().to_string() })
}

/// Counts the keys in `range` without reading them.
pub(crate) async fn count(kv: &EtcdKv, range: &KeyRange) -> Result<i64, KvError> {
    let request = RangeRequest { range: range.clone(), count_only: true, ..RangeRequest::default() };
    Ok(kv.range(request).await?.value.count)
}

/// Returns the prefix of a kind that has a record in `range`, unless the range names the records' owner.
pub(crate) async fn find_records(kv: &EtcdKv, range: &KeyRange) -> Result<Option<&'static str>, KvError> {
    for overlap in overlaps_of_range(range) {
        let mut content = Content::new(kv.clone(), overlap.range.clone());
        while let Some(found) = content.next().await? {
            if overlap.is_record(&found.value) {
                return Ok(Some(overlap.prefix));
            }
        }
    }
    Ok(None)
}

/// Returns the store's current revision.
pub(crate) async fn revision(kv: &EtcdKv) -> Result<Revision, KvError> {
    let nothing = RangeRequest { count_only: true, ..RangeRequest::get("\0") };
    Ok(kv.range(nothing).await?.revision)
}
