//! Serves the status routes in a process that is not a dispatcher.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use client_runtime::clock::MemberClock;
use kv_client::Kv;
use kv_types::KeyRange;
use records::Scope;
use records::kinds::Exposure;
use server_runtime::overload::Overload;
use server_runtime::{Metrics, Readiness, Shutdown};
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::{StartError, shared_state};
use crate::access::Gate;
use crate::api::router::{RestService, polled, status};
use crate::config::DispatcherOptions;
use crate::state::AppState;
use crate::state::capacity::Capacity;
use crate::state::live::start_cache;

/// The read-only routes below `/run-async`, `/jobs`, `/icp` and `/nodes`, served by a dispatcher's handlers.
///
/// It uses the store only during a request, and only to read and watch. It has no listener, so the caller provides TLS,
/// the browser guard and each request's [`server_runtime::serve::Peer`].
pub struct StatusService {
    router: RestService,
    app: AppState,
    gate: Option<Gate>,
}

impl StatusService {
    /// Builds the service on the current runtime. If `is_secured`, it requires the credentials and roles that a
    /// dispatcher with `security.enable` does. Long polls return when `shutdown` begins.
    /// It counts the requests that it rejects in the process's `overload`.
    pub fn new(
        overload: Overload,
        kv: Arc<dyn Kv>,
        is_secured: bool,
        shutdown: &Shutdown,
    ) -> Result<Self, StartError> {
        // A cache that is stopped before it loads stays empty, and handlers then read from the store.
        let stopped = Shutdown::new();
        stopped.begin();
        let unexported = Metrics::new("replica");
        let no_cache = start_cache(kv.clone(), Readiness::new(), &unexported, &stopped);
        // Nothing is uploaded. With a directory that exists, nothing is created either.
        let options = DispatcherOptions { web_tmpdir: "/".into(), ..DispatcherOptions::default() };
        let (_, no_session) = watch::channel(None);
        let clock = MemberClock::idle(kv.clone());
        let mut app =
            shared_state((kv.clone(), clock), options, "", no_session, &unexported, no_cache, shutdown)?;
        app.capacity = Arc::new(Capacity::new(app.options.run_submit_concurrent, overload));
        // A local read needs neither a batch nor a cache.
        app.polled = kv.clone();
        app.batched = kv.clone();
        app.kv = kv;
        let app = AppState::from(app);
        let gate = is_secured.then(|| Gate::start(app.clone(), None, shutdown));
        Ok(Self { router: status::service(app.clone(), gate.clone()), app, gate })
    }

    /// True for the paths of the status routes, and for the other paths below them, which get an error.
    pub fn serves(path: &str) -> bool {
        status::is_status_path(path)
    }

    /// True if the work of a request has a small bound, so that it needs no thread of its own.
    pub fn is_light(request: &Request) -> bool {
        status::is_light(request)
    }

    /// Returns the key ranges whose content a response may show.
    pub fn ranges() -> Vec<KeyRange> {
        Scope::namespaces(|kind| kind.rest >= Exposure::Status).ranges().to_vec()
    }

    /// Serves a request.
    pub async fn respond(&self, request: Request) -> Response {
        let (head, body) = request.into_parts();
        if let Some(response) = polled::respond(&self.app, self.gate.as_ref(), &head).await {
            return response;
        }
        let Ok(response) = self.router.clone().oneshot(Request::from_parts(head, body)).await;
        response
    }
}
