//! Reads ranges in pages, and single keys in batches, at one revision.

use std::sync::Arc;

use ctl_client::{client::RawStore, exit::Failure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kv_types::{
    KeyRange, KeyValue, Op, OpReply, RangeReply, RangeRequest, Revision, Txn, limits::MAX_TXN_OPS,
};
use records::Reader as _;

/// The keys in one page.
const PAGE_KEYS: i64 = 2_000;
/// The batches of single keys that are in flight together.
const CONCURRENT_BATCHES: usize = 4;

pub(crate) type Records = Vec<Arc<KeyValue>>;

/// The store at one revision.
#[derive(Clone, Copy)]
pub(crate) struct At<'a> {
    pub store: &'a RawStore,
    pub revision: Revision,
}

impl<'a> At<'a> {
    /// Selects the current revision, with a linearizable read.
    pub(crate) async fn now(store: &'a RawStore) -> Result<Self, Failure> {
        let revision = ctl_client::client::load_from(store, records::Scope::nodes()).await?.revision();
        Ok(Self { store, revision })
    }

    async fn read(self, requests: Vec<RangeRequest>) -> Result<Vec<RangeReply>, Failure> {
        let txn = Txn { success: requests.into_iter().map(Op::Range).collect(), ..Txn::default() };
        let replies = self.store.read_txn(txn).await?.value.replies.into_iter();
        Ok(replies
            .filter_map(|reply| if let OpReply::Range(range) = reply { Some(range) } else { None })
            .collect())
    }

    /// Returns the first page of a range, and the rest of the range.
    pub(crate) async fn page(self, range: &KeyRange) -> Result<(Records, Option<KeyRange>), Failure> {
        let after = |reply: &RangeReply| {
            let last = reply.kvs.last().filter(|_| reply.more)?;
            Some(KeyRange::between([&last.key[..], b"\0"].concat(), range.end.clone()))
        };
        // A read at a past revision walks its whole range, so the current keys first narrow it to about one page.
        let request = RangeRequest { range: range.clone(), limit: PAGE_KEYS, ..RangeRequest::default() };
        let current = self.store.range(request.clone()).await?;
        let beyond = after(&current);
        let end = beyond.as_ref().map_or(&range.end, |beyond| &beyond.key).clone();
        let past = RangeRequest {
            range: KeyRange::between(range.key.clone(), end),
            revision: self.revision,
            ..request
        };
        // Most pages of the history have not changed since: no key is newer, and none was deleted.
        if current.kvs.iter().all(|kv| kv.mod_revision <= self.revision) {
            let count = self.store.range(RangeRequest { count_only: true, ..past.clone() }).await?.count;
            if usize::try_from(count) == Ok(current.kvs.len()) {
                return Ok((current.kvs, beyond));
            }
        }
        let page = self.store.range(past).await?;
        let rest = after(&page).or(beyond);
        Ok((page.kvs, rest))
    }

    /// Returns all records of the ranges.
    pub(crate) async fn all(self, ranges: &[KeyRange]) -> Result<Records, Failure> {
        let (mut records, mut pending) = (Vec::new(), ranges.to_vec());
        while let Some(range) = pending.pop() {
            let (page, rest) = self.page(&range).await?;
            records.extend(page);
            pending.extend(rest);
        }
        Ok(records)
    }

    /// Returns the records of the keys that exist.
    pub(crate) async fn keys(self, keys: &[String]) -> Result<Records, Failure> {
        let request = |key: &String| RangeRequest {
            range: KeyRange::one(key.clone()),
            revision: self.revision,
            ..RangeRequest::default()
        };
        let batches = keys.chunks(MAX_TXN_OPS).map(|batch| self.read(batch.iter().map(request).collect()));
        let replies: Vec<_> = stream::iter(batches).buffered(CONCURRENT_BATCHES).try_concat().await?;
        Ok(replies.into_iter().flat_map(|reply| reply.kvs).collect())
    }

    /// Returns the current number of keys with these prefixes.
    pub(crate) async fn count(self, prefixes: &[&'static str]) -> Result<u64, Failure> {
        let request =
            |prefix: &&'static str| RangeRequest { count_only: true, ..RangeRequest::prefix(*prefix) };
        let replies = self.read(prefixes.iter().map(request).collect()).await?;
        Ok(replies.iter().map(|reply| reply.count.unsigned_abs()).sum())
    }
}
