//! Wraps one node's store client to inject faults: a network partition, and lost, delayed or failed writes of package
//! records. It also records which keys the node receives.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use kv_client::{Kv, KvError, LeaseGranted, MemKv, Revisioned, TypedKey, WatchBatch, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, OpReply, PutReply, PutRequest, RangeReply,
    RangeRequest, Revision, Txn, TxnReply,
};
use parking_lot::Mutex;
use records::keys::PackageKey;
use tokio::sync::Notify;

/// One node's client of the in-memory store.
pub(crate) struct FlakyKv {
    pub inner: Arc<MemKv>,
    /// While true, every call fails as if the node were partitioned from the store.
    pub is_down: AtomicBool,
    /// The number of calls that have failed because of `is_down`.
    pub failed_calls: AtomicUsize,
    /// While true, an open watch ends instead of delivering its next event.
    pub ends_watches: Arc<AtomicBool>,
    pub package_fault: Mutex<PackageFault>,
    /// The transactions that [`PackageFault::RequestDelayed`] holds back.
    delayed: Mutex<Vec<Txn>>,
    /// Releases the response that [`PackageFault::ResponseDelayed`] holds back.
    pub release_response: Notify,
    /// The keys that reads and watches have delivered.
    pub received: Arc<Mutex<Vec<String>>>,
    /// The first key of each watch that was opened.
    pub watched: Mutex<Vec<String>>,
}

/// The fault that is injected into transactions that write a package's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackageFault {
    /// No fault is injected.
    Off,
    /// The next transaction is applied, but its response is lost. Later ones fail.
    ResponseLost,
    /// The next transaction is applied, but its response waits for `release_response`. Later ones succeed.
    ResponseDelayed,
    /// The next transaction stays in flight until [`FlakyKv::apply_delayed`], and its outcome is unknown. Later ones
    /// fail.
    RequestDelayed,
    /// All transactions fail.
    FailAll,
    /// Transactions that make a package READY fail.
    FailReady,
    /// Transactions that roll back a create fail.
    FailRollback,
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn outcome_unknown() -> KvError {
    KvError::Unknown("the response was lost".into())
}

fn writes_a_package(txn: &Txn) -> bool {
    let prefix = PackageKey::PREFIX.as_bytes();
    txn.success.iter().any(|op| matches!(op, Op::Put(put) if put.key.starts_with(prefix)))
}

fn sets_state(state: &str, txn: &Txn) -> bool {
    let field = format!("\"state\":\"{state}\"");
    txn.success.iter().any(|op| match op {
        Op::Put(put) => put.value.windows(field.len()).any(|window| window == field.as_bytes()),
        Op::Range(_) | Op::DeleteRange(_) | Op::Txn(_) => false,
    })
}

impl FlakyKv {
    pub(crate) fn new(inner: Arc<MemKv>) -> Self {
        Self {
            inner,
            is_down: AtomicBool::new(false),
            failed_calls: AtomicUsize::new(0),
            ends_watches: Arc::default(),
            package_fault: Mutex::new(PackageFault::Off),
            delayed: Mutex::default(),
            release_response: Notify::new(),
            received: Arc::default(),
            watched: Mutex::default(),
        }
    }

    /// Applies the delayed transactions. Returns how many of them succeeded.
    pub(crate) fn apply_delayed(&self) -> usize {
        let delayed = std::mem::take(&mut *self.delayed.lock());
        delayed
            .iter()
            .filter(|txn| self.inner.apply_txn(txn).is_ok_and(|reply| reply.value.succeeded))
            .count()
    }

    /// Returns the store, or an error during a partition.
    fn store(&self) -> Result<&MemKv, KvError> {
        if self.is_down.load(Ordering::SeqCst) {
            self.failed_calls.fetch_add(1, Ordering::SeqCst);
            return Err(KvError::NotSent("the node is partitioned from the store".into()));
        }
        Ok(&self.inner)
    }
}

#[async_trait]
impl Kv for FlakyKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let reply = self.store()?.range(request).await?;
        self.received.lock().extend(reply.value.kvs.iter().map(|kv| text(&kv.key)));
        Ok(reply)
    }
    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        self.store()?.put(request).await
    }
    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        self.store()?.delete_range(request).await
    }
    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let store = self.store()?;
        if !writes_a_package(&txn) {
            let reply = store.txn(txn).await?;
            for reply in &reply.value.replies {
                if let OpReply::Range(range) = reply {
                    self.received.lock().extend(range.kvs.iter().map(|kv| text(&kv.key)));
                }
            }
            return Ok(reply);
        }
        // Take the fault for this transaction, and set the fault for the next one.
        let fault = {
            let mut next = self.package_fault.lock();
            let current = *next;
            *next = match current {
                PackageFault::Off | PackageFault::ResponseDelayed => PackageFault::Off,
                PackageFault::FailReady | PackageFault::FailRollback => current,
                PackageFault::ResponseLost | PackageFault::RequestDelayed | PackageFault::FailAll => {
                    PackageFault::FailAll
                }
            };
            current
        };
        match fault {
            PackageFault::FailReady if sets_state("READY", &txn) => Err(KvError::NotSent("no leader".into())),
            PackageFault::FailRollback if sets_state("PURGING", &txn) => {
                Err(KvError::NotSent("no leader".into()))
            }
            PackageFault::Off | PackageFault::FailReady | PackageFault::FailRollback => store.txn(txn).await,
            PackageFault::FailAll => Err(KvError::NotSent("no leader".into())),
            PackageFault::ResponseDelayed => {
                let response = store.txn(txn).await;
                self.release_response.notified().await;
                response
            }
            PackageFault::ResponseLost => {
                store.txn(txn).await?;
                Err(outcome_unknown())
            }
            PackageFault::RequestDelayed => {
                self.delayed.lock().push(txn);
                Err(outcome_unknown())
            }
        }
    }
    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.store()?.compact(revision).await
    }
    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        self.store()?.lease_grant(id, ttl).await
    }
    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.store()?.lease_keep_alive(id).await
    }
    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.store()?.lease_revoke(id).await
    }
    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.store()?.lease_time_to_live(id).await
    }
    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        let first_key = text(&request.range.key);
        let mut watcher = self.store()?.watch(request).await?;
        self.watched.lock().push(first_key);
        let received = self.received.clone();
        let record = move |batch: &Result<WatchBatch, KvError>| {
            let events = batch.iter().flat_map(|batch| &batch.events);
            received.lock().extend(events.map(|event| text(&event.kv.key)));
        };
        let ends_watches = self.ends_watches.clone();
        let stays_open = move |_: &_| std::future::ready(!ends_watches.load(Ordering::SeqCst));
        watcher.batches = watcher.batches.take_while(stays_open).inspect(record).boxed();
        Ok(watcher)
    }
}
