//! Runs a closure as an optimistic transaction, and retries it after a conflict.
//!
//! Every key that the closure reads becomes a precondition, so its writes commit only if all reads are still current.
//! The reads need not be at one revision. This is for tools and tests; dispatchers and nodes use the planners of the
//! crate `records`.

use std::collections::BTreeMap;

use meta_types::{Compare, Op, RangeRequest, Revision, Txn};

use crate::commit::{Commit, commit};
use crate::key::{Stored, TypedKey};
use crate::kv::{Kv, KvError};
use crate::record::{RecordError, to_bytes};
use thiserror::Error;

/// The maximum number of times that [`transact`] runs its closure.
pub const MAX_RUNS: u32 = 16;

/// Why a transaction failed.
#[derive(Debug, Error)]
pub enum TxError<E> {
    /// A call to the store failed. The error tells whether the outcome is unknown.
    #[error(transparent)]
    Store(#[from] KvError),
    /// A record cannot be read.
    #[error("{key}: {error}")]
    Record {
        /// The record's key.
        key: String,
        /// The decoding error.
        error: RecordError,
    },
    /// The closure returned an error.
    #[error("{0}")]
    Refused(E),
    /// Concurrent writers caused a conflict [`MAX_RUNS`] times.
    #[error("gave up after {MAX_RUNS} attempts: concurrent writes kept changing the same keys")]
    Contended,
}

/// The reads and buffered writes of one attempt of a transaction.
pub struct Tx<'a> {
    kv: &'a dyn Kv,
    preconditions: BTreeMap<String, Revision>,
    writes: BTreeMap<String, Op>,
    read_at: Revision,
}

impl Tx<'_> {
    /// Reads a record, and adds the precondition that it is unchanged at commit.
    pub async fn get<K: TypedKey, E>(&mut self, key: &K) -> Result<Option<Stored<K::Value>>, TxError<E>> {
        let text = key.encode();
        let reply = self.kv.range(RangeRequest::get(text.clone())).await?;
        let found = reply.value.kvs.first();
        self.read_at = self.read_at.max(reply.revision);
        self.preconditions.entry(text.clone()).or_insert_with(|| found.map_or(0, |kv| kv.mod_revision));
        found.map(|kv| Stored::read(kv)).transpose().map_err(|error| TxError::Record { key: text, error })
    }

    /// Writes a record at commit. A key that was not read is overwritten unconditionally.
    pub fn put<K: TypedKey>(&mut self, key: &K, record: &K::Value) {
        let text = key.encode();
        self.writes.insert(text.clone(), Op::put(text, to_bytes(record)));
    }

    /// Deletes a key at commit.
    pub fn delete<K: TypedKey>(&mut self, key: &K) {
        let text = key.encode();
        self.writes.insert(text.clone(), Op::delete(text));
    }
}

/// Runs `body` and commits its writes. If a key that it read has changed, runs it again.
pub async fn transact<T, E>(
    kv: &dyn Kv,
    mut body: impl AsyncFnMut(&mut Tx<'_>) -> Result<T, TxError<E>>,
) -> Result<T, TxError<E>> {
    for _ in 0..MAX_RUNS {
        let mut tx = Tx { kv, preconditions: BTreeMap::new(), writes: BTreeMap::new(), read_at: 0 };
        let result = body(&mut tx).await?;
        if tx.writes.is_empty() {
            return Ok(result);
        }
        let compare = tx.preconditions.iter().map(|(key, at)| Compare::unchanged(key.clone(), *at)).collect();
        let txn = Txn { compare, success: tx.writes.into_values().collect(), failure: vec![] };
        if let Commit::Done(_) = commit(kv, &txn, tx.read_at).await? {
            return Ok(result);
        }
    }
    Err(TxError::Contended)
}
