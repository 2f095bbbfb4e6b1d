//! Builds the reads that finding and counting live work share.

use meta_client::Snapshot;
use meta_types::{KeyRange, KeyValue, RangeReply, RangeRequest};

use crate::reader::{RECORDS_PER_READ, Reader, Scan, read};

/// Builds a request that counts the keys with a prefix.
pub(super) fn count_of(prefix: &str) -> RangeRequest {
    RangeRequest { count_only: true, ..RangeRequest::prefix(prefix.to_owned()) }
}

/// Returns the count in the response at `position`.
pub(super) fn count_at(replies: &[RangeReply], position: usize) -> u64 {
    replies.get(position).map_or(0, |reply| reply.count.unsigned_abs())
}

/// Reads a snapshot of `ranges`, and evaluates `others` at the same revision.
pub(super) async fn snapshot_and<R: Reader>(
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
pub(super) async fn scan<R: Reader>(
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
