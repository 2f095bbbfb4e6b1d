//! Changes of this store, several in a transaction. Each says what a key is from now on, and nobody else writes, so that
//! what was not answered can be sent again.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use meta_client::{EtcdKv, Kv as _, KvError};
use meta_types::{LeaseId, Op, Txn, limits::MAX_TXN_OPS};
use retry_policy::Policy;
use tokio::time::{Instant, sleep};

use super::Key;

/// Bytes of a transaction, far below what a request may hold; one larger value goes alone.
const MAX_BYTES: usize = 256 << 10;
/// How long a store that does not answer is asked again.
const PATIENCE: Duration = Duration::from_secs(60);

/// See the module.
pub struct Writes {
    target: EtcdKv,
    ops: Vec<Op>,
    keys: BTreeSet<Key>,
    bytes: usize,
}

impl Writes {
    /// To this store.
    pub fn new(target: EtcdKv) -> Self {
        Self { target, ops: Vec::new(), keys: BTreeSet::new(), bytes: 0 }
    }

    /// The store.
    pub fn target(&self) -> &EtcdKv {
        &self.target
    }

    /// The key has this value and lease.
    pub async fn put(&mut self, key: Key, value: Bytes, lease: LeaseId) -> Result<(), KvError> {
        let bytes = key.len() + value.len();
        self.add(key.clone(), Op::put_leased(key, value, lease), bytes).await
    }

    /// The key is gone.
    pub async fn delete(&mut self, key: Key) -> Result<(), KvError> {
        self.add(key.clone(), Op::delete(key), 0).await
    }

    async fn add(&mut self, key: Key, op: Op, bytes: usize) -> Result<(), KvError> {
        // A transaction writes a key once.
        let is_full = self.ops.len() == MAX_TXN_OPS || self.bytes + bytes > MAX_BYTES;
        if is_full || self.keys.contains(&key) {
            self.flush().await?;
        }
        self.keys.insert(key);
        self.ops.push(op);
        self.bytes += bytes;
        Ok(())
    }

    /// Writes what has come together.
    pub async fn flush(&mut self) -> Result<(), KvError> {
        let txn = Txn { success: std::mem::take(&mut self.ops), ..Txn::default() };
        self.keys.clear();
        self.bytes = 0;
        let end = Instant::now() + PATIENCE;
        let mut backoff = Policy::UNAVAILABLE.start();
        while !txn.success.is_empty() {
            match self.target.txn(txn.clone()).await {
                Ok(_) => break,
                Err(KvError::NotSent(_) | KvError::Unknown(_)) if Instant::now() < end => {
                    sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
