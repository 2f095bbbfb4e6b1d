//! Registers a process in the store under a lease, and keeps the lease alive.
//!
//! 1. [`Registration::register`] waits until the name is free, obtains a lease and writes `/node/<name>` under it.
//! 2. [`KeepAlive::run`] renews the lease until the store reports that it has expired. The process then registers
//!    again, with a new incarnation. So it does if its record is deleted while the lease lives.
//! 3. At shutdown the process calls [`until_drained`] and [`Session::revoke`], so that others take over at once.
//!
//! After a crash the lease expires, and the store deletes the registration and every other key attached to it.

mod failure_report;
mod keep_alive;
mod registration;
mod retries;
mod security_report;

use std::ops::Deref;
use std::time::Duration;

use cluster_clock::now_ms;
use kv_client::Kv;
use kv_types::LeaseId;
use records::keys::{NodeKey, NodeSeenKey};
use records::nodes::{is_alive, mark_stopped};
use records::record::NodeRef;
use records::{Scope, View, commit};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

pub use self::failure_report::report_failures;
pub use self::keep_alive::KeepAlive;
pub use self::registration::{Registered, Registration, UnusedLease};
pub use self::security_report::{report_security, security_status};
use crate::watch_cache::change_after;

/// The gRPC status code with which the store rejects an unknown lease.
pub const LEASE_NOT_FOUND: i32 = 5;
/// How long a stopping process keeps its registration in order to finish the requests in flight.
pub(crate) const DRAIN_WITHIN: Duration = Duration::from_secs(5);
/// How often a registration is read if its watch reports no change.
const RECHECK_EVERY: Duration = Duration::from_secs(60);

/// The identity of one registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The node's name and incarnation. The incarnation fences the node's writes.
    pub me: NodeRef,
    /// The lease that the registration, owner keys and package uses are attached to.
    pub lease: LeaseId,
}

impl Session {
    /// Returns once the store no longer has this registration. The lease does not tell, because it outlives a deleted key.
    pub async fn until_deregistered(&self, kv: &dyn Kv) {
        let scope = Scope::default().and_key(&NodeKey::new(&self.me.node));
        let mut revision = self.me.incarnation;
        loop {
            let _ = timeout(RECHECK_EVERY, change_after(kv, &scope, revision)).await;
            match View::load(kv, scope.clone()).await {
                Ok(view) if matches!(is_alive(&view, &self.me), Ok(false)) => return,
                Ok(view) => revision = view.revision(),
                // The watch would report the same change again at once.
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    }

    /// Records a clean stop and revokes the lease. A failure or timeout is only logged, because the lease then expires.
    pub async fn revoke(&self, kv: &dyn Kv, within: Duration) {
        let deadline = Instant::now() + within;
        let name = &self.me.node;
        let scope = Scope::default().and_key(&NodeKey::new(name)).and_key(&NodeSeenKey::new(name));
        let now = now_ms();
        let marked = timeout(within / 2, commit(kv, &scope, |view| mark_stopped(view, &self.me, now))).await;
        if !matches!(marked, Ok(Ok(_))) {
            tracing::warn!(node = name, "failed to record the clean stop; the node may be reported as lost");
        }
        match timeout_at(deadline, kv.lease_revoke(self.lease)).await {
            Ok(Ok(())) => tracing::info!(node = self.me.node, "revoked the node lease"),
            Ok(Err(error)) => tracing::warn!(%error, "failed to revoke the node lease; it will expire"),
            Err(_) => tracing::warn!("timed out revoking the node lease; it will expire"),
        }
    }
}

/// A [`Session`] together with the signal that it has ended.
#[derive(Debug, Clone)]
pub struct ActiveSession {
    /// The registration's identity.
    pub session: Session,
    /// Cancelled when the lease has expired or was revoked.
    pub lost: CancellationToken,
}

impl Deref for ActiveSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

/// Waits until `drained` signals that no request is in flight, for at most `DRAIN_WITHIN`.
pub async fn until_drained(drained: &CancellationToken, me: &NodeRef) {
    if timeout(DRAIN_WITHIN, drained.cancelled()).await.is_err() {
        tracing::warn!(node = me.node, "timed out draining requests in flight; revoking the node lease");
    }
}
