//! Serves the last known records through the interface of the store's client, so that handlers need not know of an outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kv_client::inspect::Inspect;
use kv_client::{Kv, KvError, LeaseGranted, Revisioned, TypedKey as _, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, LeaseId, Op, OpReply, PutReply, PutRequest, RangeReply,
    RangeRequest, Revision, SortOrder, Txn, TxnReply,
};
use records::View;
use records::keys::IndexStatusKey;
use tokio::sync::watch;
use tokio::time::timeout;

use super::StoreContact;

/// How long a read waits for a replica before it uses the watch cache.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// What the records are read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Display,
    /// Only a replica will do that is known to have every revocation from before the outage.
    Authentication,
}

/// A client that only reads, and needs no quorum.
#[derive(Clone)]
pub(crate) struct LastKnown {
    pub replicas: Arc<dyn Kv>,
    pub cache: watch::Receiver<View>,
    pub contact: Arc<StoreContact>,
    pub purpose: Purpose,
}

impl LastKnown {
    async fn read_replica(&self, ranges: &[RangeRequest]) -> Option<Revisioned<TxnReply>> {
        let known = self.contact.known();
        if !known.has_replica || (self.purpose == Purpose::Authentication && known.revision.is_none()) {
            return None;
        }
        let stale = |range: &RangeRequest| Op::Range(RangeRequest { serializable: true, ..range.clone() });
        let txn = Txn { success: ranges.iter().map(stale).collect(), ..Txn::default() };
        let Ok(reply) = timeout(REPLICA_TIMEOUT, self.replicas.txn(txn)).await else {
            self.contact.known.lock().has_replica = false;
            return None;
        };
        reply.ok().filter(|reply| Some(reply.revision) >= known.revision)
    }

    fn read_cache(&self, ranges: &[RangeRequest]) -> Option<Revisioned<TxnReply>> {
        let cache = self.cache.borrow().clone();
        if self.purpose == Purpose::Authentication || cache.revision() == 0 {
            return None;
        }
        let runs = self.contact.runs.lock();
        let records = runs.values().flatten().chain(cache.snapshot().iter());
        // The cache has no indexes. Without their status, readers scan the records.
        let records = records.filter(|kv| !kv.key.starts_with(IndexStatusKey::PREFIX.as_bytes()));
        let records: BTreeMap<&[u8], _> = records.map(|kv| (&kv.key[..], kv)).collect();
        let read = |request: &RangeRequest| {
            let from_start = records.range(&request.range.key[..]..).map(|(_, kv)| *kv);
            let mut kvs: Vec<_> =
                from_start.take_while(|kv| request.range.contains(&kv.key)).cloned().collect();
            let count = kvs.len() as i64;
            kvs.retain(|kv| !request.count_only && kv.mod_revision >= request.min_mod_revision);
            if request.sort_order == SortOrder::Descend {
                kvs.reverse();
            }
            let more = request.limit > 0 && kvs.len() as i64 > request.limit;
            if more {
                kvs.truncate(request.limit as usize);
            }
            OpReply::Range(RangeReply { kvs, more, count })
        };
        let value = TxnReply { succeeded: true, replies: ranges.iter().map(read).collect() };
        Some(Revisioned { revision: cache.revision(), value })
    }
}

#[async_trait]
impl Kv for LastKnown {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        let mut reply = self.txn(Txn { success: vec![Op::Range(request)], ..Txn::default() }).await?;
        let Some(OpReply::Range(value)) = reply.value.replies.pop() else { return no_quorum() };
        Ok(Revisioned { revision: reply.revision, value })
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let range = |op| if let Op::Range(range) = op { Some(range) } else { None };
        let ranges: Option<Vec<_>> = txn.success.into_iter().map(range).collect();
        let (Some(ranges), []) = (ranges, txn.compare.as_slice()) else { return no_quorum() };
        // A replica would wait for a quorum, because no range marks such a transaction as stale.
        if ranges.is_empty() {
            let value = TxnReply { succeeded: true, replies: Vec::new() };
            return Ok(Revisioned { revision: self.cache.borrow().revision(), value });
        }
        self.read_replica(&ranges).await.or_else(|| self.read_cache(&ranges)).map_or_else(no_quorum, Ok)
    }

    fn inspect(&self) -> Option<&dyn Inspect> {
        self.replicas.inspect()
    }

    async fn watch(&self, _: WatchRequest) -> Result<Watcher, KvError> {
        no_quorum()
    }

    async fn put(&self, _: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        no_quorum()
    }

    async fn delete_range(&self, _: DeleteRangeRequest) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        no_quorum()
    }

    async fn compact(&self, _: Revision) -> Result<(), KvError> {
        no_quorum()
    }

    async fn lease_grant(&self, _: LeaseId, _: Duration) -> Result<LeaseGranted, KvError> {
        no_quorum()
    }

    async fn lease_keep_alive(&self, _: LeaseId) -> Result<Option<Duration>, KvError> {
        no_quorum()
    }

    async fn lease_revoke(&self, _: LeaseId) -> Result<(), KvError> {
        no_quorum()
    }

    async fn lease_time_to_live(&self, _: LeaseId) -> Result<Option<Duration>, KvError> {
        no_quorum()
    }
}

fn no_quorum<T>() -> Result<T, KvError> {
    Err(KvError::NotSent("it has no quorum, or this dispatcher cannot reach it".to_owned()))
}
