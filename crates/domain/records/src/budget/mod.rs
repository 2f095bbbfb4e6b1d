//! Keeps the run history within a byte budget, by expiring the oldest records before their retention ends.
//!
//! The history consists of ended jobs with their saved output and repeated requests, completed runs, their index
//! entries, and the long failure texts in run tokens. A token itself is never deleted (P3).
//!
//! Nothing here reads an index or needs a lease, and jobs and runs expire by deletes alone. So it also works in a store
//! that rejects puts, and on the records of earlier releases.

mod estimate;
mod expire;
mod oldest;
mod quota;

use kv_client::{Kv, KvError, TypedKey as _, Usage};
use kv_types::Revision;

use self::expire::{Candidate, expire, trim_tokens};
pub use self::expire::{Expired, TOKEN_TEXT_BYTES};
use self::oldest::Oldest;
pub use self::quota::with_majority_quota;
use crate::keys::{FrozenKey, JobKey, RunKey, RunTokenKey};
use crate::plan::{Failure, commit};
use crate::scan::count;

/// The share of the quota, in percent, that the history may take.
const QUOTA_SHARE: u64 = 50;
/// Expiry continues until the history takes this share of its limit, in percent.
const LIMIT_TARGET: u64 = 90;
/// Above this share of the quota in use, in percent, history expires whatever its size.
const PRESSURE: u64 = 85;
/// It then expires until this share is in use. The store accepts puts again at 90%.
const PRESSURE_TARGET: u64 = 75;

/// The result of [`Budget::enforce`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Enforced {
    /// The estimated size of the history after the call, in bytes.
    pub estimate: u64,
    /// The limit in effect, if there is one.
    pub limit: Option<u64>,
    /// The store's usage before the call, if the store reports it.
    pub usage: Option<Usage>,
    /// What the call removed.
    pub expired: Expired,
    /// True if one replica's quota asks for more expiry, and too few of the others have reported theirs.
    pub is_quota_in_doubt: bool,
}

/// The last estimate of the history's size, and the state of the store at that time.
#[derive(Debug, Clone, Copy)]
struct Measured {
    bytes: u64,
    revision: Revision,
    used: u64,
    /// The calls that have used the estimate since.
    age: i64,
}

impl Measured {
    /// An estimate lists every key, so the more records there are, the more must change before the next one.
    fn is_stale(&self, revision: Revision, records: i64, usage: Option<Usage>) -> bool {
        let has_grown = usage.is_some_and(|usage| usage.used.abs_diff(self.used) > self.used / 16);
        let writes = (revision - self.revision).abs();
        writes > 0 && (has_grown || writes > records / 8 || self.age > records / 200)
    }
}

/// The state of the history budget. Its size does not depend on the number of records.
#[derive(Debug, Default)]
pub struct Budget {
    measured: Option<Measured>,
    /// The quota of the majority of the replicas, when the history was last measured.
    majority_quota: Option<u64>,
    /// The tokens that were written before this revision have no run and no long text.
    tokens_from: Revision,
}

impl Budget {
    /// Expires history if it exceeds `max_bytes` or half of the store's quota, or if the store is nearly full.
    /// A `max_bytes` of 0 leaves only the quota's limits, which follow the majority of the replicas. It changes
    /// nothing in a frozen cluster.
    pub async fn enforce(&mut self, kv: &dyn Kv, max_bytes: u64) -> Result<Enforced, Failure> {
        let counted =
            count(kv, [JobKey::PREFIX, RunKey::PREFIX, RunTokenKey::PREFIX, FrozenKey::PREFIX]).await?;
        let ([jobs, runs, tokens, frozen], revision) = (counted.value, counted.revision);
        let usage = usage_since(kv, revision).await?;
        let measured =
            match self.measured.filter(|last| !last.is_stale(revision, jobs + runs + tokens, usage)) {
                Some(last) => Measured { age: last.age + 1, ..last },
                None => {
                    let bytes = estimate::history_bytes(kv).await?;
                    Measured { bytes, revision, used: usage.map_or(0, |usage| usage.used), age: 0 }
                }
            };
        self.measured = Some(measured);
        // The replica that has responded may have a larger quota than the majority. That matters only as the store grows.
        if let Some(own) = usage.filter(|_| measured.age == 0) {
            self.majority_quota = with_majority_quota(kv, own).await.map(|agreed| agreed.quota);
        }
        let smaller = |own: Usage| Usage {
            used: own.used,
            quota: own.quota.min(self.majority_quota.unwrap_or(u64::MAX)),
        };
        let usage = usage.map(smaller);
        let estimate = usage.map_or(measured.bytes, |usage| measured.bytes.min(usage.used));
        let to_free = |usage| excess(estimate, limit(max_bytes, usage), usage);
        let (usage, is_quota_in_doubt) = match usage {
            Some(own) if to_free(usage) > to_free(None) => {
                let agreed = with_majority_quota(kv, own).await;
                (agreed, agreed.is_none())
            }
            _ => (usage, false),
        };
        let limit = limit(max_bytes, usage);
        let (excess, mut expired) = (excess(estimate, limit, usage), Expired::default());
        if excess > 0 && frozen == 0 {
            // Also after an error: the estimate must not make the next call free the same bytes again.
            self.measured = None;
            let target = usage.map(|usage| usage.used.saturating_sub(excess));
            expired = self.free(kv, excess, target).await?;
            self.measured = (expired.bytes == 0).then_some(measured);
        }
        Ok(Enforced {
            estimate: estimate.saturating_sub(expired.bytes),
            limit,
            usage,
            expired,
            is_quota_in_doubt,
        })
    }

    /// Frees `bytes`, oldest first. It stops early once the store uses only `target`, because another dispatcher may be
    /// doing the same.
    async fn free(&mut self, kv: &dyn Kv, bytes: u64, target: Option<u64>) -> Result<Expired, Failure> {
        let (mut expired, mut can_trim) = (Expired::default(), true);
        let mut oldest = Oldest::new(self.tokens_from);
        while expired.bytes < bytes {
            let batch = oldest.peek(kv).await?;
            let used = usage_since(kv, 0).await?.map(|usage| usage.used);
            if batch.is_empty() || used.zip(target).is_some_and(|(used, target)| used <= target) {
                break;
            }
            let (scope, wanted) = (expire::scope(kv, &batch).await?, bytes - expired.bytes);
            let done = commit(kv, &scope, |view| expire(view, &batch, wanted)).await?.result;
            expired += done.expired;
            if can_trim && !done.long_tokens.is_empty() {
                match trim(kv, &done.long_tokens, &mut expired).await {
                    // The store is full. Deletes make room, and a later call returns to these tokens.
                    Err(Failure::Store(KvError::Rejected { .. })) => can_trim = false,
                    trimmed => trimmed?,
                }
            }
            oldest.advance(done.visited);
            if can_trim && let Some(Candidate { mod_revision, .. }) = batch[..done.visited].last() {
                self.tokens_from = self.tokens_from.max(*mod_revision);
            }
        }
        Ok(expired)
    }
}

async fn trim(kv: &dyn Kv, tokens: &[RunTokenKey], expired: &mut Expired) -> Result<(), Failure> {
    let scope = expire::token_scope(tokens);
    loop {
        let done = commit(kv, &scope, |view| trim_tokens(view, tokens)).await?;
        *expired += done.result;
        if !done.wrote {
            return Ok(());
        }
    }
}

/// Returns the store's usage, unless the store does not report it or the replica has not reached `revision`.
async fn usage_since(kv: &dyn Kv, revision: Revision) -> Result<Option<Usage>, KvError> {
    match kv.usage().await {
        Ok(usage) => Ok(usage.filter(|usage| usage.revision >= revision).map(|usage| usage.value)),
        Err(KvError::Rejected { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn percent(bytes: u64, share: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(share) / 100).unwrap_or(u64::MAX)
}

fn limit(max_bytes: u64, usage: Option<Usage>) -> Option<u64> {
    let of_quota = usage.map(|usage| percent(usage.quota, QUOTA_SHARE));
    of_quota.into_iter().chain((max_bytes > 0).then_some(max_bytes)).min()
}

/// Returns the bytes to free.
fn excess(estimate: u64, limit: Option<u64>, usage: Option<Usage>) -> u64 {
    let over_limit =
        limit.filter(|limit| estimate > *limit).map(|limit| estimate - percent(limit, LIMIT_TARGET));
    let nearly_full = usage.filter(|usage| usage.used > percent(usage.quota, PRESSURE));
    over_limit.max(nearly_full.map(|usage| usage.used - percent(usage.quota, PRESSURE_TARGET))).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_and_the_quota_decide_what_is_freed() {
        for (max_bytes, estimate, usage, freed) in [
            (100, 100, None, 0),
            (100, 101, None, 11),
            (0, 5000, None, 0),
            (0, 600, Some(Usage { used: 700, quota: 1000 }), 150),
            (900, 600, Some(Usage { used: 700, quota: 1000 }), 150),
            (900, 10, Some(Usage { used: 850, quota: 1000 }), 0),
            (900, 10, Some(Usage { used: 860, quota: 1000 }), 110),
            (0, 10, Some(Usage { used: 20, quota: i64::MAX.unsigned_abs() }), 0),
        ] {
            assert_eq!(
                excess(estimate, limit(max_bytes, usage), usage),
                freed,
                "{max_bytes} {estimate} {usage:?}"
            );
        }
    }
}
