//! Wraps a client of the store (a `Kv`), and records every operation and watch response for the checkers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use kv_client::{Kv, KvError, LeaseGranted, Revisioned, WatchBatch, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, PutReply, PutRequest, RangeReply, RangeRequest, Revision,
    Txn, TxnReply,
};

use super::{Clock, Input, Outcome, Recorder, Reply, WatchId, WatchMessage};

/// One client's recording connection to the store.
#[derive(Clone)]
pub struct RecordingKv {
    inner: Arc<dyn Kv>,
    recorder: Recorder,
    clock: Clock,
    client: u64,
}

impl RecordingKv {
    /// Records calls to `inner` as those of `client`.
    pub fn new(inner: Arc<dyn Kv>, recorder: Recorder, clock: Clock, client: u64) -> Self {
        Self { inner, recorder, clock, client }
    }

    async fn record<T>(
        &self,
        input: Input,
        call: impl Future<Output = Result<T, KvError>>,
        to_reply: impl FnOnce(&T) -> (Option<Revision>, Reply),
    ) -> Result<T, KvError> {
        let pending = self.recorder.record_invocation(self.client, self.clock.invocation_time(), input);
        let result = call.await;
        let outcome = match &result {
            Ok(value) => {
                let (revision, reply) = to_reply(value);
                Outcome::Ok { revision, reply }
            }
            Err(error) => Outcome::from_error(error),
        };
        self.recorder.record_return(pending, self.clock.now(), outcome);
        result
    }

    fn record_watch_batch(&self, id: WatchId, batch: &Result<WatchBatch, KvError>) {
        let message = match batch {
            Ok(WatchBatch { revision, events }) if events.is_empty() => {
                WatchMessage::Progress { revision: *revision }
            }
            Ok(WatchBatch { revision, events }) => {
                WatchMessage::Events { revision: *revision, events: events.clone() }
            }
            Err(KvError::Compacted { compact_revision }) => {
                WatchMessage::Compacted { compact_revision: *compact_revision }
            }
            Err(error) => WatchMessage::Closed(error.to_string()),
        };
        self.recorder.watch_response(id, self.clock.now(), message);
    }
}

/// Returns the `to_reply` function for a response that carries the store's revision.
fn with_revision<T: Clone>(
    wrap: impl Fn(T) -> Reply,
) -> impl FnOnce(&Revisioned<T>) -> (Option<Revision>, Reply) {
    move |response| (Some(response.revision), wrap(response.value.clone()))
}

#[async_trait]
impl Kv for RecordingKv {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let input = Input::Range(request.clone());
        self.record(input, self.inner.range(request), with_revision(Reply::Range)).await
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        let input = Input::Put(request.clone());
        self.record(input, self.inner.put(request), with_revision(Reply::Put)).await
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        let input = Input::DeleteRange(request.clone());
        self.record(input, self.inner.delete_range(request), with_revision(Reply::DeleteRange)).await
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let input = Input::Txn(txn.clone());
        self.record(input, self.inner.txn(txn), with_revision(Reply::Txn)).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.record(Input::Compact(revision), self.inner.compact(revision), |()| (None, Reply::Done)).await
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        let to_reply =
            |granted: &LeaseGranted| (None, Reply::LeaseGrant { id: granted.id, ttl: granted.ttl });
        self.record(Input::LeaseGrant { id, ttl }, self.inner.lease_grant(id, ttl), to_reply).await
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let to_reply = |remaining: &Option<Duration>| (None, Reply::LeaseKeepAlive(*remaining));
        self.record(Input::LeaseKeepAlive(id), self.inner.lease_keep_alive(id), to_reply).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.record(Input::LeaseRevoke(id), self.inner.lease_revoke(id), |()| (None, Reply::Done)).await
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let to_reply = |remaining: &Option<Duration>| (None, Reply::LeaseTimeToLive(*remaining));
        self.record(Input::LeaseTimeToLive(id), self.inner.lease_time_to_live(id), to_reply).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        let id = self.recorder.record_watch(self.client, self.clock.invocation_time(), request.clone());
        let watcher = match self.inner.watch(request).await {
            Ok(watcher) => watcher,
            Err(error) => {
                self.record_watch_batch(id, &Err(error.clone()));
                return Err(error);
            }
        };
        self.recorder.watch_created(id, self.clock.now(), watcher.created_at);
        let recording = self.clone();
        let batches = watcher.batches.inspect(move |batch| recording.record_watch_batch(id, batch)).boxed();
        Ok(Watcher { batches, ..watcher })
    }
}
