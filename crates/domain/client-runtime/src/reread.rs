//! Reads many keys at a low cost: in pages, or only those that have changed.

use std::sync::Arc;

use bytes::Bytes;
use kv_client::{Kv, KvError};
use kv_types::{Compare, KeyRange, KeyValue, Op, OpReply, RangeRequest, Revision, Txn};

/// A key that has changed, with its new value or `None` if it was deleted.
pub type Changed = (Bytes, Option<Arc<KeyValue>>);

/// Compares keys with the store in one linearizable transaction, so there may be at most 128. Each comes with the mod
/// revision at which it was last read, or 0 if it was absent.
pub async fn reread(kv: &dyn Kv, known: Vec<(Bytes, Revision)>) -> Result<Vec<Changed>, KvError> {
    let mut txn = Txn::default();
    for (key, revision) in &known {
        txn.compare.push(Compare::unchanged(key.clone(), *revision));
        let newer = RangeRequest { min_mod_revision: revision + 1, ..RangeRequest::get(key.clone()) };
        txn.failure.push(Op::Range(newer));
    }
    let replies = kv.txn(txn).await?.value.replies;
    let changed = known.into_iter().zip(replies).filter_map(|((key, revision), reply)| {
        let OpReply::Range(range) = reply else { return None };
        // The count ignores the revision filter, so it tells a deleted key from an unchanged one.
        let is_deleted = revision != 0 && range.count == 0;
        let newer = range.kvs.into_iter().next();
        (is_deleted || newer.is_some()).then_some((key, newer))
    });
    Ok(changed.collect())
}

/// Reads the keys with a prefix in bounded memory. Each page is read at the store's current revision.
pub struct Pages(Option<RangeRequest>);

impl Pages {
    /// Reads keys with their values, `size` in each page.
    pub fn records(prefix: &str, size: usize) -> Self {
        Self(Some(RangeRequest { limit: size as i64, ..RangeRequest::prefix(prefix.to_owned()) }))
    }

    /// Reads only the keys, `size` in each page.
    pub fn keys(prefix: &str, size: usize) -> Self {
        Self(Self::records(prefix, size).0.map(|request| RangeRequest { keys_only: true, ..request }))
    }

    /// Returns the next page, or `None` after the last.
    pub async fn next(&mut self, kv: &dyn Kv) -> Result<Option<Vec<Arc<KeyValue>>>, KvError> {
        let Some(request) = self.0.take() else { return Ok(None) };
        let page = kv.range(request.clone()).await?.value;
        self.0 = page.kvs.last().filter(|_| page.more).map(|last| {
            let range = KeyRange::between([&last.key[..], b"\0"].concat(), request.range.end.clone());
            RangeRequest { range, ..request }
        });
        Ok(Some(page.kvs))
    }
}
