//! Provides [`MemKv`], a deliberately simple in-memory store for tests. It keeps the whole history, serves watches from
//! any revision, and expires leases on a clock that only the test advances.

mod read;
mod state;
mod write;

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use etcd_api::status::{classify, rejection_to_status};
use futures_util::{StreamExt, stream};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, OpReply, PutReply, PutRequest, RangeReply,
    RangeRequest, Rejection, Revision, Txn, TxnReply,
};
use parking_lot::Mutex;

use crate::kv::{Kv, KvError, LeaseGranted, Progress, Revisioned, WatchBatch, WatchRequest, Watcher};
use crate::snapshot::Snapshot;
use state::{Delivery, State};

/// A store in memory. Clones share it.
#[derive(Clone, Default)]
pub struct MemKv {
    state: Arc<Mutex<State>>,
}

impl MemKv {
    /// An empty store, at revision 1.
    pub fn new() -> Self {
        Self::default()
    }

    /// Advances the clock, and revokes each lease that has expired in a separate revision.
    pub fn advance(&self, by: Duration) {
        self.state.lock().advance(by);
    }

    /// Returns the time on the simulated clock.
    pub fn now(&self) -> Duration {
        self.state.lock().now
    }

    /// The store's revision.
    pub fn revision(&self) -> Revision {
        self.state.lock().revision
    }

    /// Returns all keys at the current revision.
    pub fn snapshot(&self) -> Snapshot {
        let state = self.state.lock();
        Snapshot::new(state.revision, vec![kv_types::KeyRange::prefix("")], state.keys.values().cloned())
    }

    /// Applies a transaction synchronously, for tests without a runtime.
    pub fn apply_txn(&self, txn: &Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let mut state = self.state.lock();
        let value = state.txn(txn).map_err(rejected)?;
        Ok(Revisioned { revision: state.revision, value })
    }

    /// Grants a lease synchronously.
    pub fn grant(&self, ttl: Duration) -> LeaseGranted {
        self.state.lock().grant(0, ttl).expect("a generated lease id is unused")
    }

    /// Renews a lease synchronously. Returns false if it does not exist.
    pub fn keep_alive(&self, id: LeaseId) -> bool {
        self.state.lock().keep_alive(id).is_some()
    }

    /// Revokes a lease synchronously. Returns false if it does not exist.
    pub fn revoke(&self, id: LeaseId) -> bool {
        self.state.lock().revoke(id).is_ok()
    }

    fn one(&self, op: Op) -> Result<Revisioned<OpReply>, KvError> {
        let reply = self.apply_txn(&Txn { success: vec![op], ..Txn::default() })?;
        let value = reply.value.replies.into_iter().next();
        value
            .map(|value| Revisioned { revision: reply.revision, value })
            .ok_or_else(|| KvError::Unknown("the transaction returned no response".into()))
    }
}

/// Converts a rejection to the error that the network client would return.
fn rejected(rejection: Rejection) -> KvError {
    classify(&rejection_to_status(&rejection)).into()
}

fn wrong_reply() -> KvError {
    KvError::Unknown("the response has an unexpected type".into())
}

#[async_trait]
impl Kv for MemKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let reply = self.one(Op::Range(request))?;
        let OpReply::Range(value) = reply.value else { return Err(wrong_reply()) };
        Ok(Revisioned { revision: reply.revision, value })
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        let reply = self.one(Op::Put(request))?;
        let OpReply::Put(value) = reply.value else { return Err(wrong_reply()) };
        Ok(Revisioned { revision: reply.revision, value })
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        let reply = self.one(Op::DeleteRange(request))?;
        let OpReply::DeleteRange(value) = reply.value else { return Err(wrong_reply()) };
        Ok(Revisioned { revision: reply.revision, value })
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        self.apply_txn(&txn)
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.state.lock().compact(revision).map_err(rejected)
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        self.state.lock().grant(id, ttl).map_err(rejected)
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        Ok(self.state.lock().keep_alive(id))
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.state.lock().revoke(id).map_err(rejected)
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        Ok(self.state.lock().time_to_live(id))
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        let mut state = self.state.lock();
        let created_at = state.revision;
        let delivery = state.watch(request).map_err(rejected)?;
        drop(state);
        let progress = Progress::default();
        let following =
            Following { store: Arc::downgrade(&self.state), delivery, progress: progress.clone() };
        let batches = stream::unfold(following, Following::next).map(Ok).boxed();
        Ok(Watcher { created_at, batches, progress })
    }
}

/// The receiving side of a watch. It does not keep the store alive.
struct Following {
    store: Weak<Mutex<State>>,
    delivery: Delivery,
    progress: Progress,
}

impl Following {
    async fn next(mut self) -> Option<(WatchBatch, Self)> {
        loop {
            tokio::select! {
                batch = self.delivery.receiver.recv() => return batch.map(|batch| (batch, self)),
                () = self.progress.asked() => {
                    if let Some(store) = self.store.upgrade() {
                        store.lock().notify_progress(&self.delivery);
                    }
                }
            }
        }
    }
}
