//! Adapts a replica's own state to the client interface that the dispatcher's handlers use. It cannot write.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use meta_api::status::{ErrorClass, classify};
use meta_client::{Kv, KvError, LeaseGranted, Progress, Revisioned, WatchBatch, WatchRequest, Watcher};
use meta_replica::LocalStore;
use meta_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest, Revision,
    Txn, TxnReply,
};
use tonic::Status;

pub(super) struct LocalKv(pub(super) LocalStore);

#[async_trait]
impl Kv for LocalKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let (revision, value) = self.0.range(&request).await.map_err(error_of)?;
        Ok(Revisioned { revision, value })
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let (revision, value) = self.0.read_txn(&txn).await.map_err(error_of)?;
        Ok(Revisioned { revision, value })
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
