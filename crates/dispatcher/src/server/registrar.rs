//! Keeps the dispatcher registered under a lease.
//!
//! The runs that it drives are attached to the lease, so other dispatchers adopt them if it fails or is partitioned.
//! After it loses the lease, it registers again with a new incarnation.

use std::sync::Arc;
use std::time::Duration;

use cluster_member::session::{KeepAlive, Registration, Session, until_drained};
use meta_client::Kv;
use process_kit::Shutdown;
use records::record::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// What keeps a registration.
pub struct Registrar {
    /// The store.
    pub kv: Arc<dyn Kv>,
    /// Name of the node.
    pub name: String,
    /// What it says about itself.
    pub node: Node,
    /// Time to live of the lease.
    pub ttl: Duration,
    /// Cancelled when the last request that came before the end is answered.
    pub drained: CancellationToken,
}

/// How long the revocation at the end may take.
const REVOKE_WITHIN: Duration = Duration::from_secs(2);

impl Registrar {
    /// Registers, renews and registers again until the end. Then it answers what came before under this registration,
    /// for a bounded time, and gives the lease back, so that others take over at once.
    pub async fn run(self, session: watch::Sender<Option<Session>>, shutdown: Shutdown) {
        let token = shutdown.token();
        let registration = Registration::new(&*self.kv, &self.name, &self.node, self.ttl);
        let keep_alive = KeepAlive::every(self.ttl / 4);
        while !token.is_cancelled() {
            let held = tokio::select! {
                () = token.cancelled() => return,
                registered = registration.register(|| (), |_| ()) => registered.session,
            };
            session.send_replace(Some(held.clone()));
            tracing::info!(node = held.me.node, incarnation = held.me.incarnation, "registered");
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
            }
            session.send_replace(None);
            tracing::warn!(node = held.me.node, "lost the node lease; registering again");
        }
    }
}
