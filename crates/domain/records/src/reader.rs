//! Defines how lists and live work are read from the store: in read-only transactions of bounded size, at the latest revision.

use std::sync::Arc;

use kv_client::{Kv, Revisioned, Snapshot};
use kv_types::{KeyRange, KeyValue, Op, OpReply, RangeReply, RangeRequest, Txn, TxnReply};

use crate::plan::Failure;
use crate::rejection::Rejection;

/// The most records in one range read.
pub(crate) const RECORDS_PER_READ: usize = 500;

/// Read access to the store, with the caller's own deadlines and errors.
pub trait Reader: Sync {
    /// Why a read failed.
    type Error: From<Rejection> + Send;

    /// Runs a transaction that has only range reads.
    fn read_txn(&self, txn: Txn) -> impl Future<Output = Result<Revisioned<TxnReply>, Self::Error>> + Send;
}

impl<K: Kv> Reader for K {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        Ok(self.txn(txn).await?)
    }
}

/// Reads ranges at one revision, and returns one reply for each.
pub(crate) async fn read<R: Reader>(
    reader: &R,
    requests: Vec<RangeRequest>,
) -> Result<Revisioned<Vec<RangeReply>>, R::Error> {
    let txn = Txn { success: requests.into_iter().map(Op::Range).collect(), ..Txn::default() };
    let reply = reader.read_txn(txn).await?;
    let ranges = reply.value.replies.into_iter().filter_map(|reply| match reply {
        OpReply::Range(range) => Some(range),
        OpReply::Put(_) | OpReply::DeleteRange(_) | OpReply::Txn(_) => None,
    });
    Ok(Revisioned { revision: reply.revision, value: ranges.collect() })
}

/// Reads a range in batches, in key order.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The keys that are not read yet.
    rest: Option<KeyRange>,
    keys_only: bool,
}

impl Scan {
    pub(crate) fn records(range: KeyRange) -> Self {
        Self { rest: Some(range), keys_only: false }
    }

    pub(crate) fn keys(range: KeyRange) -> Self {
        Self { rest: Some(range), keys_only: true }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns the next `limit` keys. It returns fewer only at the end of the range.
    pub(crate) async fn next<R: Reader>(
        &mut self,
        reader: &R,
        limit: usize,
    ) -> Result<Vec<Arc<KeyValue>>, R::Error> {
        let Some(range) = self.rest.clone() else { return Ok(Vec::new()) };
        let end = range.end.clone();
        let request =
            RangeRequest { range, limit: limit as i64, keys_only: self.keys_only, ..RangeRequest::default() };
        let reply = read(reader, vec![request]).await?.value.pop().unwrap_or_default();
        let last = reply.kvs.last().filter(|_| reply.more);
        self.rest = last.map(|last| KeyRange::between([&last.key[..], b"\0"].concat(), end));
        Ok(reply.kvs)
    }
}

/// Builds a request for the keys with a prefix, without their values.
pub(crate) fn keys_of(prefix: &'static str) -> RangeRequest {
    RangeRequest { keys_only: true, ..RangeRequest::prefix(prefix) }
}

/// Builds a request that counts the keys with a prefix.
pub(crate) fn count_of(prefix: &str) -> RangeRequest {
    RangeRequest { count_only: true, ..RangeRequest::prefix(prefix.to_owned()) }
}

/// Returns the count in the response at `position`.
pub(crate) fn count_at(replies: &[RangeReply], position: usize) -> u64 {
    replies.get(position).map_or(0, |reply| reply.count.unsigned_abs())
}

/// Reads a snapshot of `ranges`, and evaluates `others` at the same revision.
pub(crate) async fn snapshot_and<R: Reader>(
    reader: &R,
    ranges: &[KeyRange],
    others: Vec<RangeRequest>,
) -> Result<(Snapshot, Vec<RangeReply>), R::Error> {
    let whole = |range: &KeyRange| RangeRequest { range: range.clone(), ..RangeRequest::default() };
    let requests: Vec<_> = ranges.iter().map(whole).chain(others).collect();
    let response = read(reader, requests).await?;
    let (revision, mut replies) = (response.revision, response.value);
    let others = replies.split_off(ranges.len().min(replies.len()));
    Ok((Snapshot::new(revision, ranges.to_vec(), replies.into_iter().flat_map(|reply| reply.kvs)), others))
}

/// Visits every key with the prefix. Each page is read at the store's current revision, because a range at an older one
/// costs as much as the whole prefix.
pub(crate) async fn scan<R: Reader>(
    reader: &R,
    prefix: &'static str,
    mut visit: impl FnMut(&KeyValue) + Send,
) -> Result<(), R::Error> {
    let mut scan = Scan::records(KeyRange::prefix(prefix));
    while !scan.is_done() {
        for kv in scan.next(reader, RECORDS_PER_READ).await? {
            visit(&kv);
        }
    }
    Ok(())
}
