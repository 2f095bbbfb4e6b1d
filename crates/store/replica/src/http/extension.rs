//! Lets the program that runs a replica serve its own HTTP routes on the client port.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use futures_util::future::BoxFuture;
use server_runtime::browser::Verdict;

use super::local_store::LocalStore;

/// Further HTTP routes of the client port, for [`crate::Replica::start`].
///
/// The port's TLS settings, connection limit and browser guard apply to them, and each request carries its
/// [`server_runtime::serve::Peer`]. Nothing else does: the extension must authenticate its callers, also in a secured
/// cluster, and limit the number and duration of its requests.
pub trait HttpExtension: Send + Sync + 'static {
    /// True if requests for this path go to the extension. It is asked before the replica's own HTTP routes.
    fn serves(&self, path: &str) -> bool;

    /// Serves a request. The future is polled on the runtime that drives Raft, so it must move long work elsewhere.
    fn respond(self: Arc<Self>, store: LocalStore, request: Request) -> BoxFuture<'static, Response>;
}

/// An extension, and the store of the replica that serves it.
pub(crate) struct Mounted {
    pub(crate) extension: Arc<dyn HttpExtension>,
    pub(crate) store: LocalStore,
}

impl Mounted {
    pub(crate) fn respond(&self, request: Request) -> BoxFuture<'static, Response> {
        let response = self.extension.clone().respond(self.store.clone(), request);
        Box::pin(async move {
            let mut response = response.await;
            // Only the port's browser guard may let another origin read a response.
            Verdict::Allow.set_headers(response.headers_mut());
            response
        })
    }
}
