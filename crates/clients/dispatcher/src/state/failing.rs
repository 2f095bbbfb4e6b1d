//! Keeps the list of the cluster's failing reconcilers, so that a status request need not parse every registration.

use std::sync::Arc;

use parking_lot::Mutex;
use records::Changes;
use records::keys::NodeKey;
use records::nodes::failing::FailingReconcilers;

use super::AppState;

/// The list, and the registrations that it was read from.
#[derive(Default)]
pub(crate) struct FailingCache(Mutex<(Changes<NodeKey>, Arc<FailingReconcilers>)>);

impl AppState {
    /// Returns the reconcilers that keep failing, as the watch cache has them.
    pub(crate) fn failing_reconcilers(&self) -> Arc<FailingReconcilers> {
        let (nodes, failing) = &mut *self.failing.0.lock();
        let view = self.mirror.views().borrow().clone();
        if !nodes.keys_since(&view).is_empty() {
            *failing = Arc::new(FailingReconcilers::of(&view));
        }
        failing.clone()
    }
}
