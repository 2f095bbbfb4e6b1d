//! The node's registration under a lease, and what hangs on it: the right to run code.
//!
//! The lease is renewed from an OS thread of its own, so that a busy process does not lose it. Each acknowledged
//! renewal moves the deadline of every guard: **send time + TTL - margin**, on CLOCK_BOOTTIME. The store counts from
//! receipt, which is later than the send time, so a guard kills before the store can give the job to a successor,
//! as long as the rates of the clocks differ by less than the margin allows.

use std::sync::Arc;
use std::time::Duration;

use meta_client::{Kv, KvError};
use meta_types::LeaseId;
use records::nodes::{Register, register};
use records::record::{Node, NodeRef};
use records::{Failure, Scope, carry_out};
use tokio_util::sync::CancellationToken;

use crate::config::limits::{DRAIN_WITHIN, STORE_RETRY};
use crate::guard::control::Boottime;
use crate::node::registration::until_free;
use crate::state::session::{ActiveSession, Session};
use crate::supervisor::pipes::GuardPipes;

/// gRPC's code for "no such lease".
const NOT_FOUND: i32 = 5;

/// Returns when a stopping process has answered what came before under the registration of `me`, or took too long.
pub async fn until_drained(drained: &CancellationToken, me: &NodeRef) {
    if tokio::time::timeout(DRAIN_WITHIN, drained.cancelled()).await.is_err() {
        tracing::warn!(
            node = me.node,
            "requests are not answered yet; the registration is given back anyway"
        );
    }
}

/// How a lease is kept.
#[derive(Debug, Clone, Copy)]
pub struct LeaseTiming {
    /// TTL to ask for.
    pub ttl: Duration,
    /// Time between renewals.
    pub keep_alive: Duration,
    /// How long before the end of the lease guards kill.
    pub margin: Duration,
}

/// Registers and keeps the lease.
pub struct Registrar {
    /// The store.
    pub kv: Arc<dyn Kv>,
    /// Name of the node.
    pub name: String,
    /// What it says about itself.
    pub node: Node,
    /// How the lease is kept.
    pub pace: LeaseTiming,
    /// The guards that hang on it.
    pub pipes: GuardPipes,
    /// Boots before this one on the same work directory, which are certainly dead.
    pub predecessors: Vec<String>,
}

impl Registrar {
    /// Registers, trying until it works, and starts to renew.
    pub async fn register(&self, waiting: impl Fn(&str)) -> ActiveSession {
        loop {
            match self.try_register(&waiting).await {
                Ok(session) => return session,
                Err(error) => {
                    waiting(&error.to_string());
                    tracing::warn!(node = self.name, %error, "not registered yet; trying again");
                }
            }
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    async fn try_register(&self, waiting: impl Fn(&str)) -> Result<ActiveSession, Failure> {
        self.retire_predecessors().await?;
        until_free(&*self.kv, &self.name, &self.node, waiting).await?;
        let asked_at = Boottime::now();
        let granted = self.kv.lease_grant(0, self.pace.ttl).await?;
        let keeper = LeaseRenewer {
            kv: self.kv.clone(),
            lease: granted.id,
            ttl: granted.ttl,
            pace: self.pace,
            pipes: self.pipes.clone(),
            lost: CancellationToken::new(),
        };
        let request = Register { name: self.name.clone(), node: self.node.clone(), lease: granted.id };
        let done = carry_out(&*self.kv, &Scope::registration(), |view| register(view, &request)).await;
        match done {
            Ok(done) => {
                let session = Session { me: done.answer, lease: granted.id };
                let lost = keeper.lost.clone();
                keeper.start(asked_at);
                Ok(ActiveSession { session, lost })
            }
            Err(failure) => {
                // Not needed any more; if this fails too it runs out by itself.
                let _ = self.kv.lease_revoke(granted.id).await;
                Err(failure)
            }
        }
    }

    /// A predecessor on the same work directory is dead and everything it ran as well (this process took all its
    /// locks): its registration need not wait for the lease to run out.
    async fn retire_predecessors(&self) -> Result<(), Failure> {
        if self.predecessors.is_empty() {
            return Ok(());
        }
        let view = records::View::load(&*self.kv, Scope::nodes()).await?;
        let held = view.get(&records::keys::NodeKey { node: self.name.clone() }).map_err(Failure::Refused)?;
        let ours = held.filter(|held| self.predecessors.contains(&held.boot) && held.lease != 0);
        let Some(held) = ours else { return Ok(()) };
        match self.kv.lease_revoke(held.lease).await {
            Ok(()) | Err(KvError::Rejected { code: NOT_FOUND, .. }) => {
                tracing::info!(node = self.name, "took over from the boot before this one");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Renews one lease.
struct LeaseRenewer {
    kv: Arc<dyn Kv>,
    lease: LeaseId,
    ttl: Duration,
    pace: LeaseTiming,
    pipes: GuardPipes,
    lost: CancellationToken,
}

impl LeaseRenewer {
    fn start(self, granted_at: Boottime) {
        self.acknowledged(granted_at);
        let lost = self.lost.clone();
        let started = std::thread::Builder::new().name("lease".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match runtime {
                Ok(runtime) => runtime.block_on(self.keep()),
                Err(error) => tracing::error!(%error, "no runtime for the lease"),
            }
            self.lost.cancel();
        });
        if let Err(error) = started {
            tracing::error!(%error, "no thread for the lease");
            lost.cancel();
        }
    }

    fn acknowledged(&self, sent_at: Boottime) {
        self.pipes.push(sent_at.plus(self.ttl.saturating_sub(self.pace.margin)));
    }

    /// Returns when the lease is gone, or given up by cancelling `lost`.
    async fn keep(&self) {
        // Its connections are this thread's: they work while the process's own runtime is blocked.
        let kv = self.kv.apart().unwrap_or_else(|| self.kv.clone());
        let mut pause = self.pace.keep_alive;
        loop {
            tokio::select! {
                () = self.lost.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
            let sent_at = Boottime::now();
            let renewed = tokio::time::timeout(self.ttl, kv.lease_keep_alive(self.lease)).await;
            match renewed {
                Ok(Ok(Some(_))) => {
                    self.acknowledged(sent_at);
                    pause = self.pace.keep_alive;
                }
                Ok(Ok(None) | Err(KvError::Rejected { code: NOT_FOUND, .. })) => {
                    tracing::warn!(lease = self.lease, "the lease is gone");
                    return;
                }
                Ok(Err(error)) => {
                    tracing::warn!(%error, "the lease was not renewed; trying again");
                    pause = STORE_RETRY;
                }
                Err(_) => {
                    tracing::warn!("no answer to a renewal of the lease; trying again");
                    pause = STORE_RETRY;
                }
            }
        }
    }
}
