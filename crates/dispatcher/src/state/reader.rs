//! Gives [`records::listing`] and [`records::live`] access to the store, with a request's deadline and freshness.

use std::sync::Arc;

use meta_client::{Kv, Revisioned};
use meta_types::{Op, Txn, TxnReply};
use records::Reader;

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
