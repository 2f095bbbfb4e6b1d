//! Batches writes to the target into transactions. The writes are unconditional and the mirror is the only writer, so a
//! transaction whose outcome is unknown can be sent again.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use kv_client::{EtcdKv, Kv as _, KvError};
use kv_types::{LeaseId, Op, Txn, limits::MAX_TXN_OPS};
use retry_policy::Policy;
use tokio::time::{Instant, sleep};

use super::{Key, fault::Fault};

/// Size limit of a batch, well below the request limit. A larger value gets its own transaction.
const MAX_BYTES: usize = 256 << 10;
/// How long a batch is retried while the target is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The pending batch of writes to the target.
pub(crate) struct Writes {
    target: EtcdKv,
    ops: Vec<Op>,
    keys: BTreeSet<Key>,
    bytes: usize,
}

impl Writes {
    /// Starts with an empty batch.
    pub(crate) fn new(target: EtcdKv) -> Self {
        Self { target, ops: Vec::new(), keys: BTreeSet::new(), bytes: 0 }
    }

    /// Returns the target's client, for reads.
    pub(crate) fn target(&self) -> &EtcdKv {
        &self.target
    }

    /// Adds a put to the batch. A full batch is flushed first.
    pub(crate) async fn put(&mut self, key: Key, value: Bytes, lease: LeaseId) -> Result<(), Fault> {
        let bytes = key.len() + value.len();
        self.add(key.clone(), Op::put_leased(key, value, lease), bytes).await
    }

    /// Adds a delete to the batch. A full batch is flushed first.
    pub(crate) async fn delete(&mut self, key: Key) -> Result<(), Fault> {
        self.add(key.clone(), Op::delete(key), 0).await
    }

    async fn add(&mut self, key: Key, op: Op, bytes: usize) -> Result<(), Fault> {
        // A transaction may write each key only once.
        let is_full = self.ops.len() == MAX_TXN_OPS || self.bytes + bytes > MAX_BYTES;
        if is_full || self.keys.contains(&key) {
            self.flush().await?;
        }
        self.keys.insert(key);
        self.ops.push(op);
        self.bytes += bytes;
        Ok(())
    }

    /// Writes the batch, and retries for up to [`RETRY_TIMEOUT`].
    pub(crate) async fn flush(&mut self) -> Result<(), Fault> {
        let txn = Txn { success: std::mem::take(&mut self.ops), ..Txn::default() };
        self.keys.clear();
        self.bytes = 0;
        let end = Instant::now() + RETRY_TIMEOUT;
        let mut backoff = Policy::UNAVAILABLE.start();
        while !txn.success.is_empty() {
            match self.target.txn(txn.clone()).await {
                Ok(_) => break,
                Err(KvError::NotSent(_) | KvError::Unknown(_)) if Instant::now() < end => {
                    sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(Fault::Target(error)),
            }
        }
        Ok(())
    }
}
