//! Wraps one node's store client with a *trap*, which pauses the node just before or after one write of a package
//! operation. The test can then kill the node, or resume it. A trap can also lose the write's response, as when the
//! store's leader dies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use kv_client::{Kv, KvError, LeaseGranted, Record, Revisioned, TypedKey, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, PutReply, PutRequest, RangeReply, RangeRequest,
    Revision, Txn, TxnReply,
};
use parking_lot::Mutex;
use records::keys::{CopyKey, PackageKey};
use records::record::{Copy, CopyState, Package, PackageState};
use tokio::sync::Notify;

/// The gRPC status code of the error that a dead node gets for every call.
const NOT_FOUND: i32 = 5;

/// The steps of a package's life (docs/design/packages.md), each identified by its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The coordinator creates the package's record, in state CREATING.
    Reserve,
    /// The coordinator has the files, and publishes their manifest.
    Announce,
    /// The coordinator commits the package: CREATING -> READY.
    Ready,
    /// The coordinator rolls the package back: CREATING -> PURGING.
    Abort,
    /// A node marks its copy as FETCHING.
    Fetching,
    /// A node marks its copy as PRESENT.
    Present,
    /// During a register, a node reports the digest of the files on its disk.
    Inspected,
    /// During a register, a node adopts those files as its copy.
    Adopted,
    /// During a removal, a node marks a copy that is still needed as DRAINING.
    Draining,
    /// A node deletes the record of its copy.
    Dropped,
}

/// Whether the trap triggers before or after the store applies the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    Before,
    After,
}

/// What the trap does to the node that reaches the step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrapAction {
    /// The node pauses until it is resumed.
    Pause,
    /// The node pauses and then loses the response, as if the leader had died. Its next `failed_calls` calls fail.
    LoseResponse { failed_calls: u32 },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Trap {
    pub step: Step,
    pub when: When,
    pub action: TrapAction,
}

pub(crate) struct TrapKv {
    inner: Arc<dyn Kv>,
    trap: Mutex<Option<Trap>>,
    /// The number of calls that will still fail.
    failed_calls: Mutex<u32>,
    dead: AtomicBool,
    triggered: Notify,
    resume: Notify,
}

fn read<T: Record>(bytes: &[u8]) -> Option<T> {
    kv_client::record::from_bytes(bytes).ok()
}

/// Returns the step that a transaction performs, if any.
fn step_of(txn: &Txn) -> Option<Step> {
    txn.success.iter().find_map(|op| match op {
        Op::Put(put) if put.key.starts_with(PackageKey::PREFIX.as_bytes()) => {
            let package: Package = read(&put.value)?;
            Some(match package.state {
                PackageState::Creating if package.manifest.is_none() || package.uploading => Step::Reserve,
                PackageState::Creating => Step::Announce,
                PackageState::Ready => Step::Ready,
                PackageState::Purging => Step::Abort,
                PackageState::Removing => return None,
            })
        }
        Op::Put(put) if put.key.starts_with(CopyKey::PREFIX.as_bytes()) => {
            let copy: Copy = read(&put.value)?;
            // Only a register reports a digest.
            let is_register = copy.digest.is_some();
            Some(match copy.state {
                CopyState::Fetching if is_register => Step::Inspected,
                CopyState::Fetching => Step::Fetching,
                CopyState::Present if is_register => Step::Adopted,
                CopyState::Present => Step::Present,
                CopyState::Draining => Step::Draining,
                CopyState::Failed | CopyState::Corrupt => return None,
            })
        }
        Op::DeleteRange(range) if range.range.key.starts_with(CopyKey::PREFIX.as_bytes()) => {
            Some(Step::Dropped)
        }
        Op::Put(_) | Op::DeleteRange(_) | Op::Range(_) | Op::Txn(_) => None,
    })
}

impl TrapKv {
    pub(crate) fn new(inner: Arc<dyn Kv>) -> Self {
        Self {
            inner,
            trap: Mutex::default(),
            failed_calls: Mutex::default(),
            dead: AtomicBool::new(false),
            triggered: Notify::new(),
            resume: Notify::new(),
        }
    }

    pub(crate) fn set(&self, trap: Trap) {
        *self.trap.lock() = Some(trap);
    }

    /// Waits until the node has reached the trap.
    pub(crate) async fn triggered(&self) {
        self.triggered.notified().await;
    }

    /// Resumes the paused node.
    pub(crate) fn resume(&self) {
        self.resume.notify_one();
    }

    /// Makes all later calls fail, so that a killed node's remaining tasks cannot write to the store.
    pub(crate) fn die(&self) {
        self.dead.store(true, Ordering::SeqCst);
    }

    /// Returns the store, or the error that the next call must get.
    fn store(&self) -> Result<&dyn Kv, KvError> {
        if self.dead.load(Ordering::SeqCst) {
            return Err(KvError::Rejected { code: NOT_FOUND, message: "this node is dead".into() });
        }
        let mut failed_calls = self.failed_calls.lock();
        if *failed_calls > 0 {
            *failed_calls -= 1;
            return Err(KvError::NotSent("no leader".into()));
        }
        Ok(&*self.inner)
    }

    /// Removes and returns the trap if `txn` performs its step. A trap triggers only once.
    fn take_trap(&self, txn: &Txn) -> Option<Trap> {
        let step = step_of(txn)?;
        self.trap.lock().take_if(|trap| trap.step == step)
    }

    async fn pause(&self) {
        self.triggered.notify_one();
        self.resume.notified().await;
    }
}

#[async_trait]
impl Kv for TrapKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        self.store()?.range(request).await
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
        // Fail first if the node is dead, or if the store has no leader.
        self.store()?;
        let Some(trap) = self.take_trap(&txn) else { return self.inner.txn(txn).await };
        match (trap.action, trap.when) {
            (TrapAction::Pause, When::Before) => {
                self.pause().await;
                self.store()?.txn(txn).await
            }
            (TrapAction::Pause, When::After) => {
                let reply = self.inner.txn(txn).await;
                self.pause().await;
                reply
            }
            (TrapAction::LoseResponse { failed_calls }, when) => {
                if when == When::After {
                    self.inner.txn(txn).await?;
                }
                *self.failed_calls.lock() = failed_calls;
                self.pause().await;
                Err(KvError::Unknown("the leader died".into()))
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
        self.store()?.watch(request).await
    }
    /// Returns the separate client for leases, which bypasses the trap.
    fn apart(&self) -> Option<Arc<dyn Kv>> {
        self.inner.apart()
    }
}
