//! Keeps a dispatcher that runs no node registered under a lease.
//!
//! The runs that it drives are attached to the lease, so other dispatchers adopt them if it fails or is partitioned.
//! After it loses the lease or its record, it registers again with a new incarnation.

use std::sync::Arc;
use std::time::Duration;

use client_runtime::clock::MemberClock;
use client_runtime::session::{KeepAlive, Registration, Session, until_drained};
use client_runtime::settings::published;
use kv_client::Kv;
use records::record::{Node, Role};
use server_runtime::Shutdown;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::DispatcherOptions;

/// A directory whose lock proves that the earlier processes of this dispatcher are dead.
pub struct LockedDirectory {
    /// The directory's random id, from which the witness id is derived.
    pub id: String,
    /// The random id of this process's run.
    pub boot: String,
    /// The boot ids of the earlier processes, whose leases this one may revoke.
    pub predecessors: Vec<String>,
    /// Called once their registrations are gone. It owns the lock, and is dropped when the registration ends.
    pub forget_predecessors: Box<dyn Fn() + Send + Sync>,
}

/// The task that maintains a dispatcher's registration.
pub(crate) struct Registrar {
    /// The client of the store.
    pub kv: Arc<dyn Kv>,
    /// The dispatcher's `node.name`.
    pub name: String,
    /// The record to register.
    pub node: Node,
    /// Time to live of the lease.
    pub ttl: Duration,
    /// Cancelled at shutdown, once all requests in flight have completed.
    pub drained: CancellationToken,
}

/// The timeout for revoking the lease at shutdown.
const REVOKE_WITHIN: Duration = Duration::from_secs(2);

impl Registrar {
    /// Registers, renews the lease, and registers again after losing it. At shutdown it waits a bounded time for
    /// requests in flight, then revokes the lease so that other dispatchers take over immediately.
    /// It first revokes the lease of an earlier process on `directory`, whose lock it holds.
    pub(crate) async fn run_on(
        mut self,
        directory: Option<LockedDirectory>,
        clock: MemberClock,
        session: watch::Sender<Option<Session>>,
        shutdown: Shutdown,
    ) {
        let token = shutdown.token();
        if token.run_until_cancelled(clock.until_current(|_| ())).await.is_none() {
            return;
        }
        self.node.started_at_ms = clock.now().date_ms;
        let mut registration = Registration::new(&*self.kv, &self.name, &self.node, self.ttl);
        if let Some(directory) = &directory {
            registration.predecessors = &directory.predecessors;
        }
        let keep_alive = KeepAlive::every(self.ttl / 4);
        while !token.is_cancelled() {
            let held = tokio::select! {
                () = token.cancelled() => return,
                registered = registration.register(|| (), |_| ()) => registered.session,
            };
            if let Some(directory) = &directory {
                (directory.forget_predecessors)();
            }
            session.send_replace(Some(held.clone()));
            tracing::info!(
                node = held.me.node,
                incarnation = held.me.incarnation,
                "registered the dispatcher"
            );
            let over = async {
                token.cancelled().await;
                until_drained(&self.drained, &held.me).await;
            };
            tokio::select! {
                () = over => {
                    held.revoke(&*self.kv, REVOKE_WITHIN).await;
                    return;
                }
                () = keep_alive.run(&*self.kv, held.lease, || (), |()| ()) => {}
                () = held.until_deregistered(&*self.kv) => {
                    // This frees its runs for the next incarnation. After a failure, the lease expires.
                    let _ = timeout(REVOKE_WITHIN, self.kv.lease_revoke(held.lease)).await;
                }
            }
            session.send_replace(None);
            tracing::warn!(node = held.me.node, "lost the node lease; registering again");
        }
    }
}

/// Builds the node record of a dispatcher that runs no node.
pub(super) fn record(options: &DispatcherOptions, advertised: &str) -> Node {
    let mut node = Node {
        roles: vec![Role::Dispatcher],
        rest_address: None,
        node_address: None,
        slots: 0,
        version: server_runtime::version::get().to_owned(),
        java: None,
        single_enable: Some(options.single_enable),
        boot: format!("{:032x}", rand::random::<u128>()),
        // The registrar sets it, once it has the cluster's time.
        started_at_ms: 0,
        work_dir: None,
        flink: None,
        flink_home: None,
        stopping: false,
        ..Default::default()
    };
    node.set_rest_url(advertised);
    node.settings = published(options);
    node.advertise_retired();
    node
}
