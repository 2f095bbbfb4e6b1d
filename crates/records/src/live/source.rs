//! Defines how live work is read from the store, and scans a prefix in pages.

use meta_client::{Kv, KvError, Revisioned, Snapshot};
use meta_types::{KeyRange, KeyValue, Op, OpReply, RangeReply, RangeRequest, Revision, Txn, TxnReply};

/// The number of records in one page of a scan.
const PAGE: i64 = 256;

/// Runs read-only transactions. Callers implement it to add their own deadlines and errors.
pub trait Source: Sync {
    /// Why a read failed.
    type Error: Send;

    /// Reads the ranges in one transaction, and returns a response for each.
    fn read(
        &self,
        ranges: Vec<RangeRequest>,
    ) -> impl Future<Output = Result<Revisioned<Vec<RangeReply>>, Self::Error>> + Send;
}

impl Source for dyn Kv + '_ {
    type Error = KvError;

    async fn read(&self, ranges: Vec<RangeRequest>) -> Result<Revisioned<Vec<RangeReply>>, KvError> {
        let txn = Txn { success: ranges.into_iter().map(Op::Range).collect(), ..Txn::default() };
        let Revisioned { revision, value } = self.txn(txn).await?;
        Ok(ranges_of(revision, value))
    }
}

/// Converts the response to a read-only transaction into the result of [`Source::read`].
pub fn ranges_of(revision: Revision, reply: TxnReply) -> Revisioned<Vec<RangeReply>> {
    let ranges = reply.replies.into_iter().filter_map(|reply| match reply {
        OpReply::Range(range) => Some(range),
        OpReply::Put(_) | OpReply::DeleteRange(_) | OpReply::Txn(_) => None,
    });
    Revisioned { revision, value: ranges.collect() }
}

/// Builds a request that counts the keys with a prefix.
pub(super) fn count_of(prefix: &str) -> RangeRequest {
    RangeRequest { count_only: true, ..RangeRequest::prefix(prefix.to_owned()) }
}

/// Returns the count in the response at `position`.
pub(super) fn count_at(replies: &[RangeReply], position: usize) -> u64 {
    replies.get(position).map_or(0, |reply| reply.count.unsigned_abs())
}

/// Reads a snapshot of `ranges`, and evaluates `others` at the same revision.
pub(super) async fn snapshot_and<S: Source + ?Sized>(
    source: &S,
    ranges: &[KeyRange],
    others: Vec<RangeRequest>,
) -> Result<(Snapshot, Vec<RangeReply>), S::Error> {
    let whole = |range: &KeyRange| RangeRequest { range: range.clone(), ..RangeRequest::default() };
    let requests: Vec<_> = ranges.iter().map(whole).chain(others).collect();
    let Revisioned { revision, value: mut replies } = source.read(requests).await?;
    let others = replies.split_off(ranges.len().min(replies.len()));
    Ok((Snapshot::new(revision, ranges.to_vec(), replies.into_iter().flat_map(|reply| reply.kvs)), others))
}

/// Visits every key with the prefix. Each page is read at the store's current revision, because a range at an older one
/// costs as much as the whole prefix.
pub(super) async fn scan<S: Source + ?Sized>(
    source: &S,
    prefix: &'static str,
    mut visit: impl FnMut(&KeyValue) + Send,
) -> Result<(), S::Error> {
    let mut request = RangeRequest { limit: PAGE, ..RangeRequest::prefix(prefix) };
    loop {
        let page = source.read(vec![request.clone()]).await?.value.pop().unwrap_or_default();
        for kv in &page.kvs {
            visit(kv);
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.range.key = [&last.key[..], b"\0"].concat().into();
    }
}
