//! Adapts a replica's own state to the client interface that the dispatcher's handlers use. It cannot write.
//!
//! A request reads several times: the teams, the run and its job. After its first linearizable read, the local state has
//! every write that completed before the request arrived. Its next reads are therefore linearizable without the leader.

use std::cell::Cell;
use std::time::Duration;

use async_trait::async_trait;
use etcd_api::status::{ErrorClass, classify};
use futures_util::StreamExt as _;
use kv_client::{Kv, KvError, LeaseGranted, Progress, Revisioned, WatchBatch, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, PutReply, PutRequest, RangeReply, RangeRequest,
    Revision, Txn, TxnReply,
};
use replica::LocalStore;
use tokio::time::Instant;
use tonic::Status;

/// How long a request relies on one confirmation by the leader. A long poll must notice a revoked token and a lost quorum.
const CONFIRMATION_MAX_AGE: Duration = Duration::from_millis(100);

tokio::task_local! {
    /// The start of the current request's last read that the leader has confirmed.
    static CONFIRMED_AT: Cell<Option<Instant>>;
}

/// Lets the reads of one request share a confirmation.
pub(super) fn as_one_request<T>(serving: impl Future<Output = T>) -> impl Future<Output = T> {
    CONFIRMED_AT.scope(Cell::new(None), serving)
}

fn is_confirmed() -> bool {
    CONFIRMED_AT.try_with(Cell::get).ok().flatten().is_some_and(|at| at.elapsed() < CONFIRMATION_MAX_AGE)
}

/// Runs a read, and notes the confirmation if it `asks_leader`.
async fn noting<T>(
    asks_leader: bool,
    read: impl Future<Output = Result<(Revision, T), Status>>,
) -> Result<Revisioned<T>, KvError> {
    let started = Instant::now();
    let (revision, value) = read.await.map_err(error_of)?;
    if asks_leader {
        // The task that sends a long list is outside its request.
        let _ = CONFIRMED_AT.try_with(|at| at.set(Some(started)));
    }
    Ok(Revisioned { revision, value })
}

pub(super) struct LocalKv(pub(super) LocalStore);

#[async_trait]
impl Kv for LocalKv {
    async fn range(&self, mut request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        request.serializable |= is_confirmed();
        noting(!request.serializable, self.0.range(&request)).await
    }

    async fn txn(&self, mut txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let is_confirmed = is_confirmed();
        let mut asks_leader = false;
        for op in &mut txn.success {
            if let Op::Range(request) = op {
                request.serializable |= is_confirmed;
                asks_leader |= !request.serializable;
            }
        }
        noting(asks_leader, self.0.read_txn(&txn)).await
    }

    /// Supports what a long poll needs: the changes from a given revision on, without previous values or progress.
    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        if request.start_revision <= 0 || request.prev_kv {
            return unsupported();
        }
        let batches = self.0.watch(request.range, request.start_revision).map(|events| {
            let revision = events.last().map_or(0, |event| event.kv.mod_revision);
            Ok(WatchBatch { revision, events })
        });
        let created_at = request.start_revision - 1;
        Ok(Watcher { created_at, batches: batches.boxed(), progress: Progress::default() })
    }

    async fn put(&self, _: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        unsupported()
    }

    async fn delete_range(&self, _: DeleteRangeRequest) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        unsupported()
    }

    async fn compact(&self, _: Revision) -> Result<(), KvError> {
        unsupported()
    }

    async fn lease_grant(&self, _: LeaseId, _: Duration) -> Result<LeaseGranted, KvError> {
        unsupported()
    }

    async fn lease_keep_alive(&self, _: LeaseId) -> Result<Option<Duration>, KvError> {
        unsupported()
    }

    async fn lease_revoke(&self, _: LeaseId) -> Result<(), KvError> {
        unsupported()
    }

    async fn lease_time_to_live(&self, _: LeaseId) -> Result<Option<Duration>, KvError> {
        unsupported()
    }
}

fn unsupported<T>() -> Result<T, KvError> {
    Err(error_of(Status::unimplemented("the status routes of a replica can only read keys")))
}

fn error_of(status: Status) -> KvError {
    match classify(&status) {
        ErrorClass::Rejected { code, message } => KvError::Rejected { code, message },
        ErrorClass::Compacted { compact_revision } => KvError::Compacted { compact_revision },
        // A read has no effect, so it is always safe to retry.
        ErrorClass::NotSent(message) | ErrorClass::Unknown(message) => KvError::NotSent(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_confirmation_serves_only_its_own_request_and_only_briefly() {
        let read = async |asks_leader, outcome: Result<_, Status>| {
            let _ = noting(asks_leader, async { outcome.map(|()| (1, ())) }).await;
            is_confirmed()
        };
        as_one_request(async {
            assert!(!read(false, Ok(())).await, "a stale read confirms nothing");
            assert!(!read(true, Err(Status::unavailable("no quorum"))).await);
            assert!(read(true, Ok(())).await);
            assert!(!as_one_request(async { is_confirmed() }).await);
            tokio::time::advance(CONFIRMATION_MAX_AGE).await;
            assert!(!read(false, Ok(())).await);
        })
        .await;
        assert!(!read(true, Ok(())).await);
    }
}
