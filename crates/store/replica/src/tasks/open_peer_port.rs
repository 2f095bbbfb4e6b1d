//! Warns when store authentication is enabled while the peer port bypasses it.

use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;

/// Shortest interval between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Waits until store authentication is enabled, then warns once. Returns immediately if the peer port is protected.
pub(crate) async fn run(context: Arc<Context>) {
    let Some(cause) = context.security.peer_exposure else { return };
    let mut status = context.status.clone();
    while !context.core.read().auth().is_enabled() {
        if status.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    tracing::warn!(
        cause,
        "store authentication is enabled, but the peer port is open: its callers can read and change all data. Set \
         security.enable, or use a separate CA or allowed names for peer certificates"
    );
}
