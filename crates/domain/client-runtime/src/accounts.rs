//! Rejects the requests of the host's other accounts on the REST port and the node port. See [`server_runtime::accounts`].

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use kv_client::Kv;
use records::keys::NodeKey;
use records::{Scope, View};
use server_runtime::accounts::{self, NotAdmitted};
use server_runtime::audit::Audit;
use server_runtime::serve::Peer;

/// The state of [`enforce`] on one port.
#[derive(Clone)]
pub struct AccountGate {
    /// The store with the registrations.
    pub kv: Arc<dyn Kv>,
    /// The port's name in logs.
    pub listener: &'static str,
    /// True for the paths that every account may request.
    pub is_open: fn(&str) -> bool,
    /// Builds a 403 in the port's error format.
    pub forbidden: fn(String) -> Response,
}

/// The middleware of a port that checks accounts.
pub async fn enforce(State(gate): State<AccountGate>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    if let Some(peer) = head.extensions.get::<Peer>()
        && let Some(stranger) = peer.stranger()
        && !(gate.is_open)(head.uri.path())
    {
        let audit = Audit::new(gate.listener, peer.address, head.method.as_str(), head.uri.path());
        if let Err(rejection) = Box::pin(accounts::admit(stranger, audit, registered(&*gate.kv))).await {
            accounts::discard(body).await;
            return match rejection {
                NotAdmitted::Denied(reason) => (gate.forbidden)(reason),
                NotAdmitted::Unavailable(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
            };
        }
    }
    next.run(Request::from_parts(head, body)).await
}

async fn registered(kv: &dyn Kv) -> Result<Vec<u32>, String> {
    let view = View::load(kv, Scope::nodes()).await.map_err(|error| error.to_string())?;
    let nodes = view.all::<NodeKey>().map_err(|rejection| rejection.text)?;
    Ok(nodes.iter().flat_map(|(_, node)| node.value.accounts.clone()).collect())
}
