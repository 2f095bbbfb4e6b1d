//! Keeps the reads of all registrations small, so that an operation costs the store as much in a large cluster as in a
//! small one.
//!
//! Most planners need the live nodes, which rarely change. So the store is asked only for the registrations that are newer
//! than the watch cache, and for the number of all. If that number shows no deletion, the cache has the others unchanged.
//! The result is that of the original request, and is linearizable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kv_client::inspect::Inspect;
use kv_client::{Kv, KvError, LeaseGranted, Revisioned, TypedKey as _, Usage, WatchRequest, Watcher};
use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, KeyValue, LeaseId, Op, OpReply, PutReply, PutRequest, RangeReply,
    RangeRequest, Revision, Txn, TxnReply,
};
use records::View;
use records::keys::NodeKey;
use tokio::sync::watch;

/// Returns a client that takes unchanged registrations from `views`, which must hold them as of their revision.
pub fn with_known_nodes(inner: Arc<dyn Kv>, views: watch::Receiver<View>) -> Arc<dyn Kv> {
    Arc::new(KnownNodes { inner, views })
}

struct KnownNodes {
    inner: Arc<dyn Kv>,
    views: watch::Receiver<View>,
}

/// Returns the position of the read of all registrations, if the transaction only reads.
fn read_of_nodes(txn: &Txn) -> Option<usize> {
    if !txn.compare.is_empty() || !txn.success.iter().all(|op| matches!(op, Op::Range(_))) {
        return None;
    }
    let all = RangeRequest::prefix(NodeKey::PREFIX);
    txn.success.iter().position(|op| matches!(op, Op::Range(request) if *request == all))
}

/// Adds the cached registrations to the newer ones in `reply`. Returns false if one of them has been deleted.
fn complete(reply: &mut RangeReply, cached: &View) -> bool {
    let known = cached.snapshot().scan(NodeKey::PREFIX.as_bytes());
    let all: BTreeMap<&[u8], &Arc<KeyValue>> = known.chain(&reply.kvs).map(|kv| (&kv.key[..], kv)).collect();
    reply.kvs = all.into_values().cloned().collect();
    usize::try_from(reply.count) == Ok(reply.kvs.len())
}

#[async_trait]
impl Kv for KnownNodes {
    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let Some(position) = read_of_nodes(&txn) else { return self.inner.txn(txn).await };
        let cached = self.views.borrow().clone();
        let mut narrowed = txn.clone();
        let all = RangeRequest::prefix(NodeKey::PREFIX);
        narrowed.success[position] =
            Op::Range(RangeRequest { min_mod_revision: cached.revision() + 1, ..all });
        let mut reply = self.inner.txn(narrowed).await?;
        if reply.revision >= cached.revision()
            && let Some(OpReply::Range(nodes)) = reply.value.replies.get_mut(position)
            && complete(nodes, &cached)
        {
            return Ok(reply);
        }
        self.inner.txn(txn).await
    }

    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        self.inner.range(request).await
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
        self.inner.lease_grant(id, ttl).await
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.inner.lease_keep_alive(id).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.inner.lease_revoke(id).await
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.inner.lease_time_to_live(id).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        self.inner.watch(request).await
    }

    async fn usage(&self) -> Result<Option<Revisioned<Usage>>, KvError> {
        self.inner.usage().await
    }

    fn inspect(&self) -> Option<&dyn Inspect> {
        self.inner.inspect()
    }

    fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints()
    }

    fn apart(&self) -> Option<Arc<dyn Kv>> {
        self.inner.apart()
    }
}

#[cfg(test)]
mod tests {
    use kv_client::MemKv;
    use records::Scope;

    use super::*;

    /// Every sequence of three changes after the cache was read, which includes a deletion that a creation hides.
    #[tokio::test]
    async fn a_stale_cache_changes_no_result() {
        let changes =
            ["/node/a", "/node/b", "/node/c"].map(|key| [Op::put(key, "new"), Op::delete(key)]).concat();
        for number in 0..changes.len().pow(3) {
            let store = MemKv::new();
            let write = |op: Op| store.apply_txn(&Txn { success: vec![op], ..Txn::default() }).unwrap();
            write(Op::put("/node/a", "old"));
            write(Op::put("/node/b", "old"));
            let (_sender, views) = watch::channel(View::load(&store, Scope::nodes()).await.unwrap());
            let kv = with_known_nodes(Arc::new(store.clone()), views);
            for place in 0..3 {
                write(changes[number / changes.len().pow(place) % changes.len()].clone());
                let expected = View::load(&store, Scope::nodes()).await.unwrap();
                let found = View::load(&*kv, Scope::nodes()).await.unwrap();
                assert!(found.snapshot().iter().eq(expected.snapshot().iter()), "sequence {number}");
            }
        }
    }
}
