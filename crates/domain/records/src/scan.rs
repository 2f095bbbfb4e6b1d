//! Lists and counts keys without reading their values, for tasks that visit every record in bounded memory.

use kv_client::{Kv, KvError, Revisioned};
use kv_types::{KeyRange, LeaseId, Op, OpReply, RangeRequest, Revision, Txn};

/// The number of keys in one page.
const PAGE_KEYS: i64 = 2048;

/// Reads the keys under a prefix in pages, each at the store's current revision.
pub(crate) struct KeyScan {
    rest: Option<KeyRange>,
    min_mod_revision: Revision,
}

impl KeyScan {
    /// Selects the keys that were written after `revision`. 0 selects all.
    pub(crate) fn written_after(prefix: &str, revision: Revision) -> Self {
        let min_mod_revision = if revision > 0 { revision + 1 } else { 0 };
        Self { rest: Some(KeyRange::prefix(prefix.to_owned())), min_mod_revision }
    }

    /// Returns the next page, or `None` after the last.
    pub(crate) async fn next(&mut self, kv: &dyn Kv) -> Result<Option<Vec<String>>, KvError> {
        Ok(self.next_with_leases(kv).await?.map(|page| page.into_iter().map(|(key, _)| key).collect()))
    }

    /// Like [`Self::next`], with the lease of each key.
    pub(crate) async fn next_with_leases(
        &mut self,
        kv: &dyn Kv,
    ) -> Result<Option<Vec<(String, LeaseId)>>, KvError> {
        let Some(range) = self.rest.take() else { return Ok(None) };
        let end = range.end.clone();
        let request = RangeRequest {
            range,
            limit: PAGE_KEYS,
            keys_only: true,
            min_mod_revision: self.min_mod_revision,
            ..RangeRequest::default()
        };
        let page = kv.range(request).await?.value;
        let last = page.kvs.last().filter(|_| page.more);
        self.rest = last.map(|last| KeyRange::between([&last.key[..], b"\0"].concat(), end));
        Ok(Some(
            page.kvs
                .iter()
                .filter_map(|kv| Some((String::from_utf8(kv.key.to_vec()).ok()?, kv.lease)))
                .collect(),
        ))
    }
}

/// Counts the keys under each prefix, at one revision.
pub(crate) async fn count<const N: usize>(
    kv: &dyn Kv,
    prefixes: [&str; N],
) -> Result<Revisioned<[i64; N]>, KvError> {
    let count = |prefix: &str| {
        Op::Range(RangeRequest { count_only: true, ..RangeRequest::prefix(prefix.to_owned()) })
    };
    let reply = kv.txn(Txn { success: prefixes.map(count).into(), ..Txn::default() }).await?;
    let value = std::array::from_fn(|at| match reply.value.replies.get(at) {
        Some(OpReply::Range(range)) => range.count,
        _ => 0,
    });
    Ok(Revisioned { revision: reply.revision, value })
}
