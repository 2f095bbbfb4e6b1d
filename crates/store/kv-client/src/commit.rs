//! Commits a guarded transaction and determines its outcome, even if responses are lost.
//!
//! A *guarded* transaction invalidates its own preconditions: it compares a key that it also writes, requiring that the
//! key is unchanged or absent. It is therefore applied at most once, however often it is sent.
//!
//! The precondition "absent" holds again if the key is later deleted. A duplicate would have to be delayed until then,
//! beyond its deadline at the server. Where that matters, planners also compare an epoch, an incarnation or a
//! tombstone.
//!
//! After an unknown outcome, [`commit`] sends the same transaction again. There are three cases:
//!
//! * It succeeds. It was applied now, and no earlier duplicate was or will be.
//! * A precondition fails, and every key that it puts holds exactly its bytes, all written at one revision after the
//!   plan was read. An earlier send was applied at that revision. Records name their writer where it matters, so equal
//!   bytes mean an equal effect.
//! * A precondition fails in any other way. Either another writer came first, or the effect has been overwritten. The
//!   result is [`Commit::Conflict`], and the caller plans again on a fresh view. Planners recognize their own effect,
//!   so a plan that was applied leads to the same result.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Op, OpReply, RangeRequest, Revision, Txn};
use retry_policy::Policy;

use crate::kv::{Kv, KvError};

/// The maximum number of times that [`commit`] sends a transaction before it returns the error.
pub(crate) const MAX_SENDS: u32 = 8;
/// Backoff between two sends. With [`MAX_SENDS`], the delays add up to between one and two seconds.
const RESEND: Policy = Policy::new(Duration::from_millis(20), Duration::from_millis(640));

/// The outcome of a guarded transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    /// The transaction was applied at this revision.
    Done(Revision),
    /// A precondition failed. Read and plan again.
    Conflict,
}

/// Sends a guarded transaction, planned on the state at `read_at`, until its outcome is known. If the store stays
/// unavailable it returns the last error, which is [`KvError::NotSent`] only if no send can have been applied.
pub async fn commit(kv: &dyn Kv, txn: &Txn, read_at: Revision) -> Result<Commit, KvError> {
    commit_noting_unknown(kv, txn, read_at, &mut false).await
}

/// Like [`commit`], and sets `had_unknown_outcome` if a send got no response. A conflict may then hide an applied send.
pub async fn commit_noting_unknown(
    kv: &dyn Kv,
    txn: &Txn,
    read_at: Revision,
    had_unknown_outcome: &mut bool,
) -> Result<Commit, KvError> {
    let keys: Vec<_> = put_keys(txn).collect();
    let mut unknown = None;
    let mut backoff = RESEND.start_seeded(jitter_seed(&keys, read_at));
    for attempt in 1..=MAX_SENDS {
        // Only a resend needs the keys back, and every replica would store these ranges in its log.
        let mut failure = Vec::new();
        if unknown.is_some() {
            failure.extend(keys.iter().map(|(key, _)| Op::Range(RangeRequest::get((*key).clone()))));
        }
        match kv.txn(Txn { failure, ..txn.clone() }).await {
            Ok(reply) if reply.value.succeeded => return Ok(Commit::Done(reply.revision)),
            Ok(reply) if unknown.is_some() => return Ok(read_back(&keys, &reply.value.replies, read_at)),
            Ok(_) => return Ok(Commit::Conflict),
            Err(error @ KvError::Unknown(_)) => {
                *had_unknown_outcome = true;
                unknown = Some(error);
            }
            // The client has already backed off for a whole call. Further sends would outlast the caller's deadline, and so
            // turn a rejection into an unknown outcome.
            Err(error) if error.is_overload() && unknown.is_none() => return Err(error),
            Err(error @ KvError::NotSent(_)) if attempt == MAX_SENDS => return Err(unknown.unwrap_or(error)),
            Err(KvError::NotSent(_)) => {}
            // A rejection, such as for an expired token, says nothing about an earlier send.
            Err(error) => return Err(unknown.unwrap_or(error)),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    Err(unknown.unwrap_or_else(|| KvError::NotSent("no attempt could be sent".into())))
}

/// Derives the jitter from the transaction, because [`Kv`] has no source of randomness and simulations must stay
/// deterministic.
fn jitter_seed(keys: &[(&Bytes, &Bytes)], read_at: Revision) -> u64 {
    let mut hasher = DefaultHasher::new();
    read_at.hash(&mut hasher);
    keys.iter().for_each(|(key, _)| key.hash(&mut hasher));
    hasher.finish()
}

/// Decides from the keys' current values whether an earlier send was applied.
fn read_back(keys: &[(&Bytes, &Bytes)], replies: &[OpReply], read_at: Revision) -> Commit {
    let mut at = None;
    for ((_, ours), reply) in keys.iter().zip(replies) {
        let OpReply::Range(range) = reply else { return Commit::Conflict };
        let Some(found) = range.kvs.first() else { return Commit::Conflict };
        let same_revision = at.is_none_or(|revision| revision == found.mod_revision);
        if found.value != **ours || !same_revision || found.mod_revision <= read_at {
            return Commit::Conflict;
        }
        at = Some(found.mod_revision);
    }
    at.map_or(Commit::Conflict, Commit::Done)
}

fn put_keys(txn: &Txn) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    txn.success.iter().filter_map(|op| match op {
        Op::Put(put) => Some((&put.key, &put.value)),
        Op::Range(_) | Op::DeleteRange(_) | Op::Txn(_) => None,
    })
}
