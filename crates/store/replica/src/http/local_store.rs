//! Gives an HTTP extension read-only access to the replica's state, without a connection.
//!
//! The methods may be called from another runtime. They wait for consensus on the replica's runtime, and do the work of
//! a read on the caller's, from a snapshot that blocks no write.

use std::future::ready;
use std::sync::Arc;

use axum::http::request::Parts;
use etcd_api::convert::event_from_wire;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::status::{SERVER_STOPPED, rejection_to_status};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use kv_types::{Event, KeyRange, OpReply, RangeReply, RangeRequest, Revision, Txn, TxnReply};
use server_runtime::overload::Overload;
use state_machine::Snapshot;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::kv;
use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::context::Context;
use crate::context::values::{is_local, txn_in_memory};
use crate::rpc::deadline::Deadline;
use crate::watch;

/// The keys of a running replica. Reads need no permission: use [`LocalStore::admit`] to check a caller's.
#[derive(Clone)]
pub struct LocalStore {
    context: Arc<Context>,
    runtime: Handle,
}

/// A caller that was allowed to read a set of ranges.
pub struct Admission {
    context: Arc<Context>,
    caller: Caller,
    /// Names the request in the audit log.
    action: &'static str,
    /// A transaction that reads the ranges, so that one check covers all of them.
    reads: Arc<Txn>,
}

impl LocalStore {
    /// Must be called on the replica's runtime.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, runtime: Handle::current() }
    }

    /// The value of `security.enable`.
    pub fn is_secured(&self) -> bool {
        self.context.policy.secured
    }

    /// Returns the replica's count of requests that were rejected for lack of capacity.
    pub fn overload(&self) -> &Overload {
        &self.context.overload
    }

    /// Reads a range, linearizably unless it is `serializable`. Also returns the store's revision.
    pub async fn range(&self, request: &RangeRequest) -> Result<(Revision, RangeReply), Status> {
        let snapshot = self.snapshot(request.serializable).await?;
        let lookup = snapshot.lookup(request).map_err(|rejection| rejection_to_status(&rejection))?;
        Ok((
            snapshot.revision(),
            self.context.load(&Caller::default(), lookup, &Deadline::SERVER).await?.reply(),
        ))
    }

    /// Runs a read-only transaction, linearizably unless all of its ranges are `serializable`.
    pub async fn read_txn(&self, txn: &Txn) -> Result<(Revision, TxnReply), Status> {
        if !txn.is_read_only() {
            return Err(Status::permission_denied("metastore: an HTTP extension cannot write"));
        }
        let snapshot = self.snapshot(is_local(txn)).await?;
        let revision = snapshot.revision();
        let (succeeded, found) = match txn_in_memory(&snapshot, txn, &self.context.limits)? {
            Some(found) => found,
            None => {
                self.context
                    .txn_from_disk(&Caller::default(), snapshot, txn.clone(), &Deadline::SERVER)
                    .await?
            }
        };
        let replies = found.into_iter().map(|found| OpReply::Range(found.reply())).collect();
        Ok((revision, TxnReply { succeeded, replies }))
    }

    /// Streams the events of a range from `start_revision` on, in batches of whole revisions. The stream ends if that
    /// revision is compacted or the replica stops. Dropping it cancels the watch.
    pub fn watch(&self, range: KeyRange, start_revision: Revision) -> BoxStream<'static, Vec<Event>> {
        let create = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.end,
            start_revision,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let env = self.context.stream_env(Arc::new(watch::Unrestricted));
        let events = |response: Result<pb::WatchResponse, Status>| {
            let events = response.ok().filter(|response| !response.canceled)?.events;
            events.into_iter().map(|event| event_from_wire(event).ok()).collect::<Option<Vec<_>>>()
        };
        watch::serve_filtered(env, None, stream::iter([Ok(create)]), false)
            .scan((), move |_, response| ready(events(response)))
            .filter(|events| ready(!events.is_empty()))
            .boxed()
    }

    /// Authenticates a request as `GET /kv` does, and requires the permissions that `reads` needs. A denial is audited
    /// under `action`.
    ///
    /// The local state may not show yet that authentication was enabled or a permission revoked. So call
    /// [`Admission::check`] after reading, before any data is sent.
    pub async fn admit(
        &self,
        request: &Parts,
        action: &'static str,
        reads: Arc<Txn>,
    ) -> Result<Admission, Status> {
        let (headers, extensions) = (request.headers.clone(), request.extensions.clone());
        let context = self.context.clone();
        self.on_replica(async move {
            let caller = kv::caller(&context, &headers, &extensions).await?;
            let mut admission = Admission { context, caller, action, reads };
            let Admission { context, caller, reads, .. } = &admission;
            if context.policy.check(&context.core.read(), caller, Need::Txn(reads)).is_err() {
                // This replica may not have applied a permission that was just granted.
                if caller.token.is_some() || caller.certificate.is_some() {
                    context.read_index(&Deadline::SERVER).await?;
                }
                admission.check()?;
            }
            admission.caller.ignores_expiry = admission.context.core.read().auth().is_enabled();
            Ok(admission)
        })
        .await
    }

    async fn snapshot(&self, is_local: bool) -> Result<Snapshot, Status> {
        let context = self.context.clone();
        let confirmed = async move {
            context.confirm_read(is_local, &Deadline::SERVER).await?;
            Ok(context.core.read().snapshot())
        };
        if is_local { confirmed.await } else { self.on_replica(confirmed).await }
    }

    /// Runs `work` on the replica's runtime, so that a busy caller cannot delay a round of consensus that others share.
    async fn on_replica<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        if Handle::current().id() == self.runtime.id() {
            return work.await;
        }
        let task = AbortOnDropHandle::new(self.runtime.spawn(work));
        task.await.map_err(|_| Status::unavailable(SERVER_STOPPED))?
    }
}

impl Admission {
    /// Checks the permission against the current state, and audits a denial. A token may have expired since the
    /// admission.
    pub fn check(&self) -> Result<(), Status> {
        self.context.authorize(&self.caller, self.action, Need::Txn(&self.reads)).map(drop)
    }
}
