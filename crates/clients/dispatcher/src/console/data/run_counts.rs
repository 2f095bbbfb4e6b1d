//! Counts runs by their submission time and their outcome, from the indexes. Each count costs O(log n) in the store.

use kv_types::{KeyRange, Op, OpReply, RangeRequest, Txn};
use records::Reader as _;
use records::index::{Facet, NewestFirst};
use records::record::JobState;

use crate::error::ApiError;
use crate::state::reader::StoreReader;
use crate::state::{AppState, Freshness};

const ENDED: [JobState; 3] = [JobState::Finished, JobState::Canceled, JobState::Failed];

/// A span of time that the chart can show.
pub(in crate::console) struct Period {
    /// Its name in URLs.
    pub id: &'static str,
    pub name: &'static str,
    bucket_ms: u64,
    /// At most 42, so that all counts fit into one transaction.
    buckets: u64,
}

pub(in crate::console) const PERIODS: [Period; 3] = [
    Period { id: "1h", name: "1 hour", bucket_ms: 120_000, buckets: 30 },
    Period { id: "24h", name: "24 hours", bucket_ms: 3_600_000, buckets: 24 },
    Period { id: "7d", name: "7 days", bucket_ms: 6 * 3_600_000, buckets: 28 },
];

/// The runs that were submitted from `since_ms` to before `until_ms`.
pub(in crate::console) struct Bucket {
    pub since_ms: u64,
    pub until_ms: u64,
    /// How many have finished, were canceled, have failed, and have not ended.
    pub counts: [u64; 4],
}

/// Returns the buckets of a period, oldest first. `active` has the admission times of the jobs that have not ended.
pub(in crate::console) async fn count(
    app: &AppState,
    period: &Period,
    now_ms: u64,
    active: &[u64],
) -> Result<Vec<Bucket>, ApiError> {
    let first = (now_ms / period.bucket_ms + 1).saturating_sub(period.buckets);
    let bucket = |number: u64| {
        let (since_ms, until_ms) = (number * period.bucket_ms, (number + 1) * period.bucket_ms);
        let active = active.iter().filter(|at| (since_ms..until_ms).contains(at)).count();
        Bucket { since_ms, until_ms, counts: [0, 0, 0, active as u64] }
    };
    let mut buckets: Vec<Bucket> = (first..first + period.buckets).map(bucket).collect();
    let success = buckets.iter().flat_map(|bucket| ENDED.map(|state| count_of(state, bucket))).collect();
    let reader = StoreReader::new(app, Freshness::Linearizable);
    let replies = reader.read_txn(Txn { success, ..Txn::default() }).await?.value.replies;
    for (at, reply) in replies.iter().enumerate() {
        if let OpReply::Range(range) = reply {
            buckets[at / ENDED.len()].counts[at % ENDED.len()] = range.count.unsigned_abs();
        }
    }
    Ok(buckets)
}

fn count_of(state: JobState, bucket: &Bucket) -> Op {
    // Keys sort the newest first, so the entries before a time start at its previous millisecond.
    let before =
        |at_ms: u64| Facet::state(state).prefix() + &NewestFirst::of(at_ms.saturating_sub(1)).segment();
    let range = KeyRange::between(before(bucket.until_ms), before(bucket.since_ms));
    Op::Range(RangeRequest { range, count_only: true, ..RangeRequest::default() })
}
