//! Lists jobs and run tokens in the order of their last write.
//!
//! The last write of a finished record is its end, so a job that ran for a month and has just failed is among the
//! newest. A token stands for its run, which was completed or released in the same transaction.

use std::collections::VecDeque;

use kv_client::{Kv, KvError, TypedKey as _};
use kv_types::{RangeRequest, Revision, SortOrder, SortTarget};

use super::expire::{Candidate, MAX_CANDIDATES, Target};
use crate::keys::{JobKey, RunTokenKey};

/// The keys of one kind in a page. The store sorts the whole range for each page, so pages are large.
const PAGE_KEYS: i64 = 16_384;

/// A queue of candidates that refills itself from the store.
pub(super) struct Oldest {
    tokens_from: Revision,
    /// The revision at which the next page starts, or `None` after the last page.
    from: Option<Revision>,
    page: VecDeque<Candidate>,
}

impl Oldest {
    /// Starts at the oldest job, and at the tokens of revision `tokens_from`.
    pub(crate) fn new(tokens_from: Revision) -> Self {
        Self { tokens_from, from: Some(0), page: VecDeque::new() }
    }

    /// Returns the next candidates without removing them. The result is empty at the end.
    pub(crate) async fn peek(&mut self, kv: &dyn Kv) -> Result<Vec<Candidate>, KvError> {
        if let Some(from) = self.from.filter(|_| self.page.is_empty()) {
            self.refill(kv, from).await?;
        }
        Ok(self.page.iter().take(MAX_CANDIDATES).cloned().collect())
    }

    /// Removes the first `count` candidates.
    pub(crate) fn advance(&mut self, count: usize) {
        self.page.drain(..count);
    }

    async fn refill(&mut self, kv: &dyn Kv, from: Revision) -> Result<(), KvError> {
        let (mut found, mut end) = (Vec::new(), None);
        for (prefix, from) in [(JobKey::PREFIX, from), (RunTokenKey::PREFIX, from.max(self.tokens_from))] {
            let request = RangeRequest {
                limit: PAGE_KEYS,
                keys_only: true,
                sort_target: SortTarget::Mod,
                sort_order: SortOrder::Ascend,
                min_mod_revision: from,
                ..RangeRequest::prefix(prefix)
            };
            let page = kv.range(request).await?.value;
            // A truncated list is complete only below its last revision.
            let last = page.kvs.last().filter(|_| page.more).map(|last| last.mod_revision);
            end = end.into_iter().chain(last).min();
            found.extend(page.kvs.iter().filter_map(|kv| {
                let key = std::str::from_utf8(&kv.key).ok()?;
                let target = JobKey::decode(key)
                    .map(Target::Job)
                    .or_else(|| RunTokenKey::decode(key).map(Target::Token))?;
                Some(Candidate { target, mod_revision: kv.mod_revision })
            }));
        }
        found.retain(|candidate| end.is_none_or(|end| candidate.mod_revision < end));
        found.sort_by_key(|candidate| candidate.mod_revision);
        (self.page, self.from) = (found.into(), end);
        Ok(())
    }
}
