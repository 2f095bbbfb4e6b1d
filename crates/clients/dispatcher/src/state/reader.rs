//! Gives [`records::listing`] and [`records::live`] access to the store, with a request's deadline and freshness.

use std::sync::Arc;

use kv_client::{Kv, Revisioned};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyValue, Op, OpReply, RangeRequest, Txn, TxnReply};
use records::{Reader, View};

use crate::error::ApiError;
use crate::state::{AppState, Freshness, with_deadline};

/// Limits each read, rather than a whole scan, to the deadline.
pub(crate) struct StoreReader {
    kv: Arc<dyn Kv>,
    freshness: Freshness,
}

impl StoreReader {
    pub(crate) fn new(app: &AppState, freshness: Freshness) -> Self {
        Self { kv: app.kv.clone(), freshness }
    }
}

impl Reader for StoreReader {
    type Error = ApiError;

    async fn read_txn(&self, mut txn: Txn) -> Result<Revisioned<TxnReply>, ApiError> {
        for op in &mut txn.success {
            if let Op::Range(range) = op {
                range.serializable = self.freshness == Freshness::Stale;
            }
        }
        Ok(with_deadline(self.kv.txn(txn)).await?)
    }
}

/// Reads pages of records linearizably, and takes the values that are unchanged from the watch cache. A search of all jobs or
/// runs then reads only the keys of those that wait or run.
pub(crate) struct ScanReader {
    store: StoreReader,
    cached: View,
}

impl ScanReader {
    pub(crate) fn new(app: &AppState) -> Self {
        Self {
            store: StoreReader::new(app, Freshness::Linearizable),
            cached: app.mirror.views().borrow().clone(),
        }
    }

    /// Returns `None` if the cache has too little of the page.
    async fn read_page(&self, request: &RangeRequest) -> Result<Option<Revisioned<TxnReply>>, ApiError> {
        let reads = |requests: Vec<RangeRequest>| Txn {
            success: requests.into_iter().map(Op::Range).collect(),
            ..Txn::default()
        };
        let mut reply =
            self.store.read_txn(reads(vec![RangeRequest { keys_only: true, ..request.clone() }])).await?;
        let [OpReply::Range(page)] = &mut reply.value.replies[..] else { return Ok(None) };
        let cached = |kv: &KeyValue| {
            self.cached.snapshot().get(&kv.key).filter(|it| it.mod_revision == kv.mod_revision)
        };
        let others = page.kvs.iter().filter(|kv| cached(kv).is_none());
        let others: Vec<_> = others
            .map(|kv| RangeRequest { revision: reply.revision, ..RangeRequest::get(kv.key.clone()) })
            .collect();
        if others.len() > MAX_TXN_OPS {
            return Ok(None);
        }
        page.kvs = page.kvs.iter().filter_map(|kv| cached(kv).cloned()).collect();
        if !others.is_empty() {
            for other in self.store.read_txn(reads(others)).await?.value.replies {
                if let OpReply::Range(range) = other {
                    page.kvs.extend(range.kvs);
                }
            }
            page.kvs.sort_by(|a, b| a.key.cmp(&b.key));
        }
        Ok(Some(reply))
    }
}

impl Reader for ScanReader {
    type Error = ApiError;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, ApiError> {
        if let [Op::Range(request)] = &txn.success[..]
            && !request.keys_only
            && let Some(reply) = self.read_page(request).await?
        {
            return Ok(reply);
        }
        self.store.read_txn(txn).await
    }
}
