//! Registers a node, and ties the deadline of its job guards to the lease.
//!
//! A dedicated OS thread renews the lease, so that a busy runtime cannot delay it. Each acknowledged renewal moves the
//! deadline of every guard to **send time + TTL - margin**, on CLOCK_BOOTTIME. The store counts from receipt, which is
//! later than the send time. A guard therefore kills before the store can give the job to a successor, as long as the
//! clock rates differ by less than the margin allows.

use std::sync::Arc;
use std::time::Duration;

use client_runtime::session::{ActiveSession, KeepAlive, Registered, Registration, UnusedLease};
use job_guard::control::Boottime;
use kv_client::Kv;
use kv_types::LeaseId;
use records::View;
use records::nodes::is_alive;
use records::record::{Fence, Node};
use retry_policy::Policy;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::supervisor::pipes::GuardPipes;

/// The timing of a node's lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseTiming {
    /// The TTL to request.
    pub ttl: Duration,
    /// The interval between renewals.
    pub keep_alive: Duration,
    /// How long before the lease expires the guards kill their attempts.
    pub margin: Duration,
}

/// Opens the sessions of a node.
pub(crate) struct Registrar {
    /// The client of the store.
    pub kv: Arc<dyn Kv>,
    /// The node's name.
    pub name: String,
    /// The record to register.
    pub node: Node,
    /// The timing of the lease.
    pub pace: LeaseTiming,
    /// The guards whose deadline follows the lease.
    pub pipes: GuardPipes,
    /// Boot ids of earlier processes on this work directory. A registration of theirs is revoked, so no running
    /// attempt may depend on its lease.
    pub predecessors: Vec<String>,
}

impl Registrar {
    /// Retries until the node is registered, then starts the renewal thread.
    pub(crate) async fn register(&self, waiting: impl Fn(&str)) -> ActiveSession {
        let mut registration = Registration::new(&*self.kv, &self.name, &self.node, self.pace.ttl);
        registration.retry = Policy::UNAVAILABLE;
        registration.unused_lease = UnusedLease::Revoke;
        registration.predecessors = &self.predecessors;
        let Registered { session, ttl, sent_at, .. } = registration.register(Boottime::now, waiting).await;
        let (ttl_ms, margin_ms) = (ttl.as_millis() as u64, self.pace.margin.as_millis() as u64);
        self.pipes.begin(Fence::leased(session.lease, ttl_ms, margin_ms), sent_at);
        let lost = CancellationToken::new();
        let renewer = LeaseRenewer {
            kv: self.kv.clone(),
            lease: session.lease,
            ttl,
            timing: self.pace,
            pipes: self.pipes.clone(),
            lost: lost.clone(),
        };
        renewer.start();
        ActiveSession { session, lost }
    }
}

/// Ends the session once the store no longer has its registration, which can be deleted while its lease lives. The lease is
/// not revoked, because it fences the attempts that are still running.
pub(super) async fn end_if_deregistered(mut views: watch::Receiver<View>, session: ActiveSession) {
    let me = &session.me;
    let is_gone = |view: &View| view.revision() >= me.incarnation && matches!(is_alive(view, me), Ok(false));
    if views.wait_for(is_gone).await.is_ok() {
        tracing::warn!(node = me.node, "the store no longer has the node's registration");
        session.lost.cancel();
    }
}

/// Renews one lease on its own thread.
struct LeaseRenewer {
    kv: Arc<dyn Kv>,
    lease: LeaseId,
    /// The TTL that the store granted.
    ttl: Duration,
    timing: LeaseTiming,
    pipes: GuardPipes,
    lost: CancellationToken,
}

impl LeaseRenewer {
    fn start(self) {
        let lost = self.lost.clone();
        let started = std::thread::Builder::new().name("lease".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match runtime {
                Ok(runtime) => runtime.block_on(self.renew()),
                Err(error) => tracing::error!(%error, "failed to create the runtime for lease renewal"),
            }
            self.lost.cancel();
        });
        if let Err(error) = started {
            tracing::error!(%error, "failed to start the lease renewal thread");
            lost.cancel();
        }
    }

    /// Returns when the lease has expired or `lost` is cancelled.
    async fn renew(&self) {
        // These connections belong to this thread, so they work while the main runtime is blocked.
        let kv = self.kv.apart().unwrap_or_else(|| self.kv.clone());
        let mut keep_alive = KeepAlive::every(self.timing.keep_alive);
        keep_alive.retry = Policy::UNAVAILABLE;
        keep_alive.timeout = Some(self.ttl);
        let renewing = keep_alive
            .run(&*kv, self.lease, Boottime::now, |sent_at| self.pipes.renewed(self.lease, sent_at));
        tokio::select! {
            () = self.lost.cancelled() => {}
            () = renewing => tracing::warn!(lease = self.lease, "the node lease has expired"),
        }
    }
}
