//! Lets concurrent small transactions share one request to the store. A request costs both sides more CPU time than the
//! keys in it do.
//!
//! A transaction is sent at once if none of its kind is in flight. Otherwise it waits for that one, together with those that
//! arrive meanwhile. A batch is sent after all of its members have arrived, so each read is linearizable.

mod merge;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest, Revision,
    Txn, TxnReply,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::merge::{Kind, Layout};
use crate::kv::{Kv, KvError, LeaseGranted, Revisioned, WatchRequest, Watcher};

/// The longest wait behind a batch in flight, which may have gone to a replica that does not respond.
const MAX_LINGER: Duration = Duration::from_millis(20);

type Outcome = Result<Revisioned<TxnReply>, KvError>;

/// A client whose concurrent transactions share requests. Writes to different keys may get the same revision.
pub struct Batched {
    kv: Arc<dyn Kv>,
    /// One for each [`Kind`].
    queues: [Arc<Queue>; 2],
}

impl Batched {
    /// Wraps a client.
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        Self { kv, queues: Default::default() }
    }
}

struct Call {
    txn: Txn,
    caller: oneshot::Sender<Outcome>,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<Call>>,
    in_flight: tokio::sync::Mutex<()>,
}

impl Queue {
    /// Sends the calls that are waiting. It is a task of its own, so that a cancelled caller does not affect the others.
    async fn flush(self: Arc<Self>, kv: Arc<dyn Kv>, kind: Kind) {
        let _in_flight = timeout(MAX_LINGER, self.in_flight.lock()).await;
        let mut calls = std::mem::take(&mut *self.waiting.lock());
        calls.retain(|call| !call.caller.is_closed());
        let mut batches = Vec::new();
        while !calls.is_empty() {
            let (merged, layout) = kind.merge(calls.iter().map(|call| &call.txn));
            batches.push(send(&*kv, calls.drain(..layout.members()).collect(), merged, layout));
        }
        join_all(batches).await;
    }
}

async fn send(kv: &dyn Kv, calls: Vec<Call>, merged: Txn, layout: Layout) {
    if calls.len() == 1 {
        return send_each(kv, calls).await;
    }
    match kv.txn(merged).await {
        Ok(Revisioned { revision, value }) => {
            for (call, value) in calls.into_iter().zip(layout.split(value).unwrap_or_default()) {
                let _ = call.caller.send(Ok(Revisioned { revision, value }));
            }
        }
        // Nothing was applied. The cause may be one member, or a limit that only the batch exceeds.
        Err(KvError::Rejected { .. } | KvError::Compacted { .. }) => send_each(kv, calls).await,
        Err(error) => calls.into_iter().for_each(|call| drop(call.caller.send(Err(error.clone())))),
    }
}

async fn send_each(kv: &dyn Kv, calls: Vec<Call>) {
    let send = |Call { txn, mut caller }| async move {
        tokio::select! {
            biased;
            () = caller.closed() => {}
            outcome = kv.txn(txn) => drop(caller.send(outcome)),
        }
    };
    join_all(calls.into_iter().map(send)).await;
}

#[async_trait]
impl Kv for Batched {
    async fn txn(&self, txn: Txn) -> Outcome {
        let Some(kind) = Kind::of(&txn) else { return self.kv.txn(txn).await };
        let (queue, (caller, outcome)) = (&self.queues[kind as usize], oneshot::channel());
        let is_first = {
            let mut waiting = queue.waiting.lock();
            waiting.push(Call { txn, caller });
            waiting.len() == 1
        };
        if is_first {
            tokio::spawn(queue.clone().flush(self.kv.clone(), kind));
        }
        outcome.await.unwrap_or_else(|_| Err(KvError::Unknown("the batch got no valid response".into())))
    }

    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        self.kv.range(request).await
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        self.kv.put(request).await
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        self.kv.delete_range(request).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.kv.compact(revision).await
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        self.kv.lease_grant(id, ttl).await
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.kv.lease_keep_alive(id).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.kv.lease_revoke(id).await
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.kv.lease_time_to_live(id).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        self.kv.watch(request).await
    }
}
