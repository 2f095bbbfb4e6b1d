//! Wraps a store to inject faults into transactions, to delay writes and watches, and to make it unreachable.

use std::collections::VecDeque;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, PutReply, PutRequest, RangeReply, RangeRequest,
    Rejection, Revision, Txn, TxnReply,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::kv::{Kv, KvError, LeaseGranted, Revisioned, WatchRequest, Watcher};
use crate::mem::MemKv;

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
}

/// The arguments of [`Faulty::fail_writes`], with the number of faults that remain.
struct Rule {
    prefix: &'static str,
    fault: Fault,
    remaining: u32,
}

/// A [`MemKv`] with fault injection.
pub struct Faulty {
    inner: MemKv,
    script: Mutex<VecDeque<Fault>>,
    rule: Mutex<Option<Rule>>,
    unreachable: watch::Sender<bool>,
    late: Mutex<Vec<Txn>>,
    held: watch::Sender<bool>,
    write_time: Mutex<Duration>,
    read_time: Mutex<Duration>,
    not_sent_reason: Mutex<&'static str>,
    /// `None` until [`Self::take_requests`] is first called.
    requests: Mutex<Option<Vec<Txn>>>,
}

impl Faulty {
    /// Injects the faults of `script` into the next write transactions, one each.
    pub fn new(inner: MemKv, script: impl IntoIterator<Item = Fault>) -> Self {
        Self {
            inner,
            script: Mutex::new(script.into_iter().collect()),
            rule: Mutex::default(),
            unreachable: watch::Sender::new(false),
            late: Mutex::default(),
            held: watch::Sender::new(false),
            write_time: Mutex::default(),
            read_time: Mutex::default(),
            not_sent_reason: Mutex::new("no leader"),
            requests: Mutex::default(),
        }
    }

    /// Injects `fault` into the next `count` transactions that put a key with `prefix`, and replaces the previous rule.
    /// An empty prefix matches every write transaction.
    pub fn fail_writes(&self, prefix: &'static str, fault: Fault, count: u32) {
        *self.rule.lock() = Some(Rule { prefix, fault, remaining: count });
    }

    /// Removes the rule of [`Self::fail_writes`].
    pub fn stop_failing_writes(&self) {
        *self.rule.lock() = None;
    }

    fn next_fault(&self, txn: &Txn) -> Fault {
        let puts = |prefix: &str| {
            txn.success.iter().any(|op| matches!(op, Op::Put(put) if put.key.starts_with(prefix.as_bytes())))
        };
        match &mut *self.rule.lock() {
            Some(rule) if rule.remaining > 0 && (rule.prefix.is_empty() || puts(rule.prefix)) => {
                rule.remaining -= 1;
                rule.fault
            }
            _ => self.script.lock().pop_front().unwrap_or(Fault::None),
        }
    }

    /// While the store is unreachable, watches end, and reads, transactions, lease grants and renewals are not sent.
    pub fn set_unreachable(&self, unreachable: bool) {
        self.unreachable.send_replace(unreachable);
    }

    fn check_reachable(&self) -> Result<(), KvError> {
        if *self.unreachable.borrow() { Err(KvError::NotSent("connection refused".into())) } else { Ok(()) }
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

    /// Delivers the delayed transactions, and returns how many of them succeeded.
    pub fn arrive(&self) -> usize {
        let late = std::mem::take(&mut *self.late.lock());
        late.iter().filter(|txn| self.inner.apply_txn(txn).is_ok_and(|reply| reply.value.succeeded)).count()
    }
}

fn unknown_outcome() -> KvError {
    KvError::Unknown("the response was lost".into())
}

#[async_trait]
impl Kv for Faulty {
    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        self.check_reachable()?;
        self.record(&txn);
        if txn.is_read_only() {
            return self.delayed(self.inner.txn(txn).await).await;
        }
        self.delay_write().await;
        match self.next_fault(&txn) {
            Fault::None => self.inner.txn(txn).await,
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
        }
    }

    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        self.check_reachable()?;
        self.record(&Txn { success: vec![Op::Range(request.clone())], ..Txn::default() });
        self.delayed(self.inner.range(request).await).await
    }
    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        self.inner.put(request).await
    }
    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        self.inner.delete_range(request).await
    }
    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.inner.compact(revision).await
    }
    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        self.check_reachable()?;
        self.delay_write().await;
        self.inner.lease_grant(id, ttl).await
    }
    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.check_reachable()?;
        self.delay_write().await;
        self.inner.lease_keep_alive(id).await
    }
    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.inner.lease_revoke(id).await
    }
    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.inner.lease_time_to_live(id).await
    }
    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        self.check_reachable()?;
        let mut watcher = self.inner.watch(request).await?;
        let held = self.held.subscribe();
        let let_go = move |batch| {
            let mut held = held.clone();
            async move {
                let _ = held.wait_for(|held| !held).await;
                batch
            }
        };
        // The future owns a sender, so that dropping the store does not end the watch.
        let unreachable = self.unreachable.clone();
        let disconnected = async move {
            let mut changes = unreachable.subscribe();
            let _ = changes.wait_for(|unreachable| *unreachable).await;
        };
        watcher.batches = watcher.batches.then(let_go).take_until(Box::pin(disconnected)).boxed();
        Ok(watcher)
    }
}
