//! Wraps a store to inject faults into transactions, to delay writes and watches, and to make it unreachable. It also
//! records what its client sends and receives.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, OpReply, PutReply, PutRequest, RangeReply,
    RangeRequest, Rejection, Revision, Txn, TxnReply,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::kv::{Kv, KvError, LeaseGranted, Revisioned, WatchBatch, WatchRequest, Watcher};

/// The fault injected into one write transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    None,
    /// The request is not sent.
    NotSent,
    /// The transaction is applied, but the response is lost.
    AnswerLost,
    /// The request is lost. The client sees an unknown outcome.
    RequestLost,
    /// The client sees an unknown outcome, and the request is applied later by [`Faulty::arrive`].
    Late,
    /// The transaction is rejected, because the quota is full.
    NoSpace,
    /// The transaction is rejected for lack of a permission.
    Denied,
    /// The request is sent only after [`Faulty::resume`].
    PauseBefore,
    /// The transaction is applied, and the response arrives only after [`Faulty::resume`].
    PauseAfter,
    /// The store's leader dies. The client sees an unknown outcome after [`Faulty::resume`].
    LeaderDies {
        /// Whether the leader has applied the transaction.
        applied: bool,
        /// The number of the client's next calls that find no leader.
        failed_calls: u32,
    },
}

/// Chooses the fault of a write transaction. `None` leaves the choice to the script.
type Rule = Box<dyn FnMut(&Txn) -> Option<Fault> + Send>;

/// One client of a store, with fault injection.
pub struct Faulty {
    inner: Arc<dyn Kv>,
    script: Mutex<VecDeque<Fault>>,
    rule: Mutex<Option<Rule>>,
    unreachable: watch::Sender<bool>,
    /// The error of [`Self::fail_calls`], and the number of calls that will still get it.
    call_error: Mutex<Option<(KvError, u32)>>,
    failed_calls: AtomicUsize,
    late: Mutex<Vec<Txn>>,
    paused: Notify,
    resumed: Notify,
    held: watch::Sender<bool>,
    ends_watches: Arc<AtomicBool>,
    write_time: Mutex<Duration>,
    read_time: Mutex<Duration>,
    not_sent_reason: Mutex<&'static str>,
    /// `None` until [`Self::take_requests`] is first called.
    requests: Mutex<Option<Vec<Txn>>>,
    received_keys: Arc<Mutex<Vec<String>>>,
    watched_keys: Mutex<Vec<String>>,
}

impl Faulty {
    /// Injects the faults of `script` into the next write transactions, one each.
    pub fn new(inner: impl Kv, script: impl IntoIterator<Item = Fault>) -> Self {
        Self {
            inner: Arc::new(inner),
            script: Mutex::new(script.into_iter().collect()),
            rule: Mutex::default(),
            unreachable: watch::Sender::new(false),
            call_error: Mutex::default(),
            failed_calls: AtomicUsize::new(0),
            late: Mutex::default(),
            paused: Notify::new(),
            resumed: Notify::new(),
            held: watch::Sender::new(false),
            ends_watches: Arc::default(),
            write_time: Mutex::default(),
            read_time: Mutex::default(),
            not_sent_reason: Mutex::new("no leader"),
            requests: Mutex::default(),
            received_keys: Arc::default(),
            watched_keys: Mutex::default(),
        }
    }

    /// Asks `rule` for the fault of each later write transaction, and replaces the previous rule.
    pub fn set_rule(&self, rule: impl FnMut(&Txn) -> Option<Fault> + Send + 'static) {
        *self.rule.lock() = Some(Box::new(rule));
    }

    /// Injects `fault` into the next `count` transactions that put a key with `prefix`, and replaces the previous rule.
    /// An empty prefix matches every write transaction.
    pub fn fail_writes(&self, prefix: &'static str, fault: Fault, mut count: u32) {
        self.set_rule(move |txn| {
            if count == 0 || !(prefix.is_empty() || puts_prefix(txn, prefix)) {
                return None;
            }
            count -= 1;
            Some(fault)
        });
    }

    /// Removes the rule of [`Self::set_rule`] or [`Self::fail_writes`].
    pub fn stop_failing_writes(&self) {
        *self.rule.lock() = None;
    }

    fn next_fault(&self, txn: &Txn) -> Fault {
        if let Some(rule) = &mut *self.rule.lock()
            && let Some(fault) = rule(txn)
        {
            return fault;
        }
        self.script.lock().pop_front().unwrap_or(Fault::None)
    }

    /// Waits until a fault has paused a transaction.
    pub async fn paused(&self) {
        self.paused.notified().await;
    }

    /// Resumes the paused transaction. If none is paused, the next pause ends immediately.
    pub fn resume(&self) {
        self.resumed.notify_one();
    }

    async fn pause(&self) {
        self.paused.notify_one();
        self.resumed.notified().await;
    }

    /// Fails the next `count` calls of any kind with `error`, in place of an earlier error. Open watches continue.
    pub fn fail_calls(&self, error: KvError, count: u32) {
        *self.call_error.lock() = Some((error, count));
    }

    /// During a partition no call of any kind is sent, but open watches continue.
    pub fn set_partitioned(&self, partitioned: bool) {
        let error = KvError::NotSent("the client is partitioned from the store".into());
        self.fail_calls(error, if partitioned { u32::MAX } else { 0 });
    }

    /// Returns how many calls [`Self::fail_calls`] and [`Self::set_partitioned`] have failed.
    pub fn failed_calls(&self) -> usize {
        self.failed_calls.load(Ordering::SeqCst)
    }

    /// Returns the store, or the error of [`Self::fail_calls`].
    fn store(&self) -> Result<&dyn Kv, KvError> {
        if let Some((error, remaining)) = &mut *self.call_error.lock()
            && *remaining > 0
        {
            *remaining -= 1;
            self.failed_calls.fetch_add(1, Ordering::SeqCst);
            return Err(error.clone());
        }
        Ok(&*self.inner)
    }

    /// While the store is unreachable, watches end, and reads, transactions, lease grants and renewals are not sent.
    pub fn set_unreachable(&self, unreachable: bool) {
        self.unreachable.send_replace(unreachable);
    }

    fn reachable_store(&self) -> Result<&dyn Kv, KvError> {
        if *self.unreachable.borrow() {
            return Err(KvError::NotSent("connection refused".into()));
        }
        self.store()
    }

    /// While `ends` is true, an open watch ends instead of delivering its next batch.
    pub fn end_watches_at_next_batch(&self, ends: bool) {
        self.ends_watches.store(ends, Ordering::SeqCst);
    }

    /// Pauses or resumes watch delivery. Events from the pause are delivered afterwards.
    pub fn hold_watches(&self, held: bool) {
        self.held.send_replace(held);
    }

    /// Delays each later write transaction, lease grant and renewal by `time`. A call that is cancelled meanwhile has no effect.
    pub fn slow_writes(&self, time: Duration) {
        *self.write_time.lock() = time;
    }

    async fn delay_write(&self) {
        let time = *self.write_time.lock();
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
    }

    /// Delays the response of each later read by `time`, so that it misses the writes of that time.
    pub fn delay_read_responses(&self, time: Duration) {
        *self.read_time.lock() = time;
    }

    /// Makes each later [`Fault::NotSent`] a rejection for overload.
    pub fn report_overload(&self) {
        *self.not_sent_reason.lock() = etcd_api::status::TOO_MANY_REQUESTS;
    }

    async fn delayed<T>(&self, response: T) -> T {
        let time = *self.read_time.lock();
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
        response
    }

    /// Returns the transactions and range reads since the last call. The first call starts to record them.
    pub fn take_requests(&self) -> Vec<Txn> {
        self.requests.lock().replace(Vec::new()).unwrap_or_default()
    }

    fn record(&self, txn: &Txn) {
        if let Some(requests) = &mut *self.requests.lock() {
            requests.push(txn.clone());
        }
    }

    /// Returns the keys that reads and watches have delivered.
    pub fn received_keys(&self) -> Vec<String> {
        self.received_keys.lock().clone()
    }

    /// Empties the list of [`Self::received_keys`].
    pub fn clear_received_keys(&self) {
        self.received_keys.lock().clear();
    }

    /// Returns the first key of each watch that was opened.
    pub fn watched_keys(&self) -> Vec<String> {
        self.watched_keys.lock().clone()
    }

    fn record_keys(&self, reply: &RangeReply) {
        for kv in &reply.kvs {
            self.received_keys.lock().push(key_text(&kv.key));
        }
    }

    /// Sends a transaction to the store without a fault.
    async fn apply(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let response = self.inner.txn(txn).await?;
        for reply in &response.value.replies {
            if let OpReply::Range(range) = reply {
                self.record_keys(range);
            }
        }
        Ok(response)
    }

    /// Delivers the delayed transactions, and returns how many of them succeeded.
    pub async fn arrive(&self) -> usize {
        let late = std::mem::take(&mut *self.late.lock());
        let mut succeeded = 0;
        for txn in late {
            if self.inner.txn(txn).await.is_ok_and(|reply| reply.value.succeeded) {
                succeeded += 1;
            }
        }
        succeeded
    }
}

/// Returns whether the success branch of `txn` puts a key with `prefix`.
pub fn puts_prefix(txn: &Txn, prefix: &str) -> bool {
    txn.success.iter().any(|op| matches!(op, Op::Put(put) if put.key.starts_with(prefix.as_bytes())))
}

fn key_text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn unknown_outcome() -> KvError {
    KvError::Unknown("the response was lost".into())
}

#[async_trait]
impl Kv for Faulty {
    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        self.reachable_store()?;
        self.record(&txn);
        if txn.is_read_only() {
            return self.delayed(self.apply(txn).await).await;
        }
        self.delay_write().await;
        match self.next_fault(&txn) {
            Fault::None => self.apply(txn).await,
            Fault::NotSent => Err(KvError::NotSent((*self.not_sent_reason.lock()).into())),
            Fault::RequestLost => Err(unknown_outcome()),
            Fault::NoSpace => Err(KvError::Rejected { code: 8, message: Rejection::NoSpace.to_string() }),
            Fault::Denied => {
                Err(KvError::Rejected { code: 7, message: "etcdserver: permission denied".into() })
            }
            Fault::AnswerLost => {
                let _ = self.inner.txn(txn).await;
                Err(unknown_outcome())
            }
            Fault::Late => {
                self.late.lock().push(txn);
                Err(unknown_outcome())
            }
            Fault::PauseBefore => {
                self.pause().await;
                // The test may have killed the client during the pause.
                self.store()?;
                self.apply(txn).await
            }
            Fault::PauseAfter => {
                let response = self.apply(txn).await;
                self.pause().await;
                response
            }
            Fault::LeaderDies { applied, failed_calls } => {
                if applied {
                    self.inner.txn(txn).await?;
                }
                self.fail_calls(KvError::NotSent("no leader".into()), failed_calls);
                self.pause().await;
                Err(unknown_outcome())
            }
        }
    }

    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let store = self.reachable_store()?;
        self.record(&Txn { success: vec![Op::Range(request.clone())], ..Txn::default() });
        let response = store.range(request).await;
        if let Ok(reply) = &response {
            self.record_keys(&reply.value);
        }
        self.delayed(response).await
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
    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.store()?.compact(revision).await
    }
    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        let store = self.reachable_store()?;
        self.delay_write().await;
        store.lease_grant(id, ttl).await
    }
    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let store = self.reachable_store()?;
        self.delay_write().await;
        store.lease_keep_alive(id).await
    }
    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.store()?.lease_revoke(id).await
    }
    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.store()?.lease_time_to_live(id).await
    }
    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        let store = self.reachable_store()?;
        let first_key = key_text(&request.range.key);
        let mut watcher = store.watch(request).await?;
        self.watched_keys.lock().push(first_key);
        let (held, ends_watches) = (self.held.subscribe(), self.ends_watches.clone());
        let received_keys = self.received_keys.clone();
        let let_go = move |batch| {
            let mut held = held.clone();
            async move {
                let _ = held.wait_for(|held| !held).await;
                batch
            }
        };
        let deliver = move |batch: &Result<WatchBatch, KvError>| {
            let stays_open = !ends_watches.load(Ordering::SeqCst);
            if stays_open && let Ok(batch) = batch {
                for event in &batch.events {
                    received_keys.lock().push(key_text(&event.kv.key));
                }
            }
            std::future::ready(stays_open)
        };
        // The future owns a sender, so that dropping the store does not end the watch.
        let unreachable = self.unreachable.clone();
        let disconnected = async move {
            let mut changes = unreachable.subscribe();
            let _ = changes.wait_for(|unreachable| *unreachable).await;
        };
        watcher.batches =
            watcher.batches.then(let_go).take_while(deliver).take_until(Box::pin(disconnected)).boxed();
        Ok(watcher)
    }
    /// Returns the store's separate client for leases, which has no faults.
    fn apart(&self) -> Option<Arc<dyn Kv>> {
        self.inner.apart()
    }
}
