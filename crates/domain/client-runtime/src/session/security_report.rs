//! Keeps the TLS state in a process's node record current, so that `metactl cluster status` follows reloads.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use kv_client::Kv;
use records::keys::NodeKey;
use records::record::{NodeRef, SecurityStatus};
use records::{Plan, Rejection, Scope, View, commit, nodes};
use server_runtime::config::ConfigValue as _;
use server_runtime::security::Security;
use tls_kit::{RELOAD_INTERVAL, Tls};
use tokio::sync::watch;

use super::Session;

/// Returns the current state of the loaded settings.
pub fn security_status(security: &Security) -> SecurityStatus {
    let expiries = security.tls().map(|tls| tls.expiries()).unwrap_or_default();
    let first = |is_ca: bool| {
        let end =
            expiries.iter().filter(|expiry| expiry.is_ca == is_ca).map(|expiry| expiry.not_after).min()?;
        Some(end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed())
    };
    SecurityStatus {
        secured: security.is_enabled(),
        node_identity: security.confines_nodes(),
        tls: security.mode().map(|mode| mode.plain()),
        certificate_expires: first(false),
        ca_expires: first(true),
        loaded: security.tls().and_then(Tls::fingerprints).map(|it| [it.certificate, it.ca, it.crl]),
        ..SecurityStatus::default()
    }
}

/// Rewrites the node record after each reload. Returns when `session`'s sender is dropped.
pub async fn report_security(kv: Arc<dyn Kv>, security: Security, session: watch::Receiver<Option<Session>>) {
    if security.tls().is_none() {
        return;
    }
    let mut reported = None;
    while session.has_changed().is_ok() {
        let me = session.borrow().as_ref().map(|session| session.me.clone());
        let current = me.map(|me| (me, security_status(&security)));
        if let Some((me, status)) = current.filter(|current| Some(current) != reported.as_ref()) {
            let scope = Scope::default().and_key(&NodeKey::new(&me.node));
            match commit(&*kv, &scope, |view| record(view, &me, &status)).await {
                Ok(_) => reported = Some((me, status)),
                Err(error) => tracing::debug!(%error, "failed to record the loaded TLS files; retrying"),
            }
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}

fn record(view: &View, me: &NodeRef, status: &SecurityStatus) -> Result<Plan<()>, Rejection> {
    // Without a record the session is over, and the next one is reported again.
    let Some(mut node) = view.get(&NodeKey::new(&me.node))?.map(|held| held.value) else {
        return Ok(Plan::already(()));
    };
    node.security = status.clone();
    nodes::update(view, me, &node)
}
