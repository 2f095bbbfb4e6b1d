//! Gives [`records::listing`] access to the store, with the deadline and the freshness of a request.

use std::sync::Arc;

use meta_client::{Kv, Revisioned};
use meta_types::{Op, Txn, TxnReply};
use records::listing::Reader;

use crate::error::ApiError;
use crate::state::{AppState, Freshness, with_deadline};

/// Reads the records of a list.
pub(crate) struct ListReader {
    kv: Arc<dyn Kv>,
    freshness: Freshness,
}

impl ListReader {
    pub(crate) fn new(app: &AppState, freshness: Freshness) -> Self {
        Self { kv: app.kv.clone(), freshness }
    }
}

impl Reader for ListReader {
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
