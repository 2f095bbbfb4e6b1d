//! Keeps the host's other accounts out of a cluster that is not secured.
//!
//! A port asks the kernel once for the account behind each connection. Root and the process's own account pass. Any other
//! client is a [`Stranger`]: it may call probes and read metrics, and needs [`admit`] for the rest. That passes the accounts
//! which the cluster's registrations list, because a node that runs as root starts its jobs as another user.

use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use connections::Stranger;
use futures_util::StreamExt as _;

use crate::audit::Audit;

/// How long the body of a rejected request is read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the request of another account is not served.
#[derive(Debug)]
pub enum NotAdmitted {
    /// The account does not belong to the cluster. The message names the remedy.
    Denied(String),
    /// The cluster's accounts could not be read, so the client should retry.
    Unavailable(String),
}

/// True for the probes and metrics that every port serves to every account.
pub fn is_open(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz" | "/metrics")
}

/// Admits the connection of a stranger whose uid is among `accounts`, or audits the denial of its request.
pub async fn admit<E: Display>(
    stranger: &Stranger,
    request: Audit<'_>,
    accounts: impl Future<Output = Result<Vec<u32>, E>>,
) -> Result<(), NotAdmitted> {
    // This is not audited, because any client that gives up on a stalled server has closed its socket.
    let Some(uid) = stranger.uid() else { return Err(NotAdmitted::Denied(stranger.rejection())) };
    let unavailable = |error| {
        NotAdmitted::Unavailable(format!("failed to check whether uid {uid} belongs to the cluster: {error}"))
    };
    if accounts.await.map_err(unavailable)?.contains(&uid) {
        stranger.admit();
        return Ok(());
    }
    let reason = stranger.rejection();
    request.denied(&reason);
    Err(NotAdmitted::Denied(reason))
}

/// Reads the body of a rejected request. Closing with unread input resets the connection, and the client would lose the reason.
pub async fn discard(body: Body) {
    let mut chunks = body.into_data_stream();
    let read = async { while let Some(Ok(_)) = chunks.next().await {} };
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
}
