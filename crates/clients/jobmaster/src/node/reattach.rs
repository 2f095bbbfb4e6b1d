//! Continues with the attempts that the node's previous process has left running, and leaves them to the next one.
//!
//! Their owner keys name the previous lease, which is therefore renewed until the JobMasters of the new session have
//! given each key the new one. Only the registration ends, so that all other work of the old process fails over.
//! The name stays reserved for the work directory while that lease lives.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::session::KeepAlive;
use job_guard::cgroup;
use job_guard::control::Boottime;
use kv_client::{Kv, Stored};
use kv_types::LeaseId;
use records::keys::{NodeKey, NodeSeenKey, RunOwnerKey};
use records::nodes::{end_registration, reserve_name};
use records::record::{Node, NodeRef};
use records::{Failure, JobId, Scope, View, commit};
use retry_policy::Policy;
use tokio::time::{Instant, sleep, timeout};

use crate::config::limits::LAST_WRITES;
use crate::node_error::NodeError;
use crate::state::NodeState;
use crate::state::kept::RunningAttempt;
use crate::supervisor::attempt::Attempt;
use crate::supervisor::handover::Survivor;
use crate::supervisor::pipes::GuardPipes;
use crate::supervisor::work_dir::WorkDir;

/// The interval between renewals of an earlier lease. The first is urgent, because the restart has used up its time.
const RENEW_EVERY: Duration = Duration::from_millis(250);

/// Locks the work directory, and opens the guards that are running. Blocks.
pub(super) fn take_over(path: &Path, name: &str) -> Result<(Arc<WorkDir>, Vec<Survivor>), NodeError> {
    let work_dir = WorkDir::take(path)?;
    let survivors = work_dir.reattach(name);
    Ok((Arc::new(work_dir), survivors))
}

/// Returns the work of killing every other process of an earlier run. It keeps the directory locked, even if it is dropped.
pub(super) fn kill_leftovers(
    work_dir: Arc<WorkDir>,
    survivors: &[Survivor],
) -> impl Future<Output = Result<(), NodeError>> + use<> {
    let spared = Vec::from_iter(survivors.iter().map(|survivor| survivor.guard.dir.mark()));
    blocking(move || work_dir.kill_all_but(&spared).map(|()| cgroup::sweep()))
}

/// Takes control of the survivors' guards.
pub(super) fn attach(pipes: &GuardPipes, survivors: Vec<Survivor>) -> Vec<(JobId, RunningAttempt)> {
    let mut attached = Vec::new();
    for survivor in survivors {
        let (id, job, spec) =
            (survivor.guard.job.clone(), survivor.handover.job.clone(), survivor.spec.clone());
        tracing::info!(job = %id, attempt = spec.attempt, "reattached to a running attempt");
        let started_at = Instant::now().checked_sub(survivor.age).unwrap_or_else(Instant::now);
        let (attempt, epoch) = (Attempt::reattach(pipes, survivor), spec.epoch);
        attempt.list(&id, &job, spec.attempt);
        let (is_created, is_left) = (false, true);
        let holds = Vec::new();
        attached
            .push((id, RunningAttempt { job, epoch, attempt, spec, started_at, is_created, is_left, holds }));
    }
    attached
}

/// Makes the attempts wait for the JobMasters of the next session.
pub(super) fn adopt(node: &NodeState, attempts: Vec<(JobId, RunningAttempt)>) {
    for (id, mut running) in attempts {
        running.holds =
            running.job.packages().map(|package| node.packages.usage_counts.hold(&package.op)).collect();
        node.kept.leave(id, running);
    }
}

/// Renews a lease of an earlier process, for as long as an attempt depends on it.
pub(super) async fn renew(kv: &dyn Kv, pipes: &GuardPipes, lease: LeaseId, timeout: Duration) {
    let mut keep_alive = KeepAlive::every(RENEW_EVERY);
    keep_alive.retry = Policy::UNAVAILABLE;
    keep_alive.timeout = Some(timeout);
    let is_unused = async {
        while pipes.fences().iter().any(|fence| fence.lease == lease) {
            sleep(RENEW_EVERY).await;
        }
    };
    tokio::select! {
        () = keep_alive.run(kv, lease, Boottime::now, |sent_at| pipes.renewed(lease, sent_at)) => {}
        () = is_unused => {}
    }
}

/// Ends the registration under `name` if `is_ended` accepts it, and keeps its lease, which then reserves the name.
pub(super) async fn deregister(
    kv: &dyn Kv,
    name: &str,
    is_ended: impl Fn(&Stored<Node>) -> bool,
) -> Result<(), Failure> {
    let key = NodeKey { node: name.to_owned() };
    let scope = Scope::default().and_key(&key);
    let Some(held) = View::load(kv, scope.clone()).await?.readable(&key)?.filter(is_ended) else {
        return Ok(());
    };
    let scope = if held.is_dispatcher() { scope.and_all::<RunOwnerKey>() } else { scope };
    let ended = NodeRef::new(key.node, held.create_revision);
    reserve(kv, &ended, held.lease).await?;
    while commit(kv, &scope, |view| end_registration(view, &ended)).await?.result {}
    Ok(())
}

/// Reserves the name for `ttl`, before a restart that leaves no attempt and therefore revokes its lease.
pub(super) async fn reserve_briefly(kv: &dyn Kv, me: &NodeRef, ttl: Duration) {
    let reserved = async { reserve(kv, me, kv.lease_grant(0, ttl).await?.id).await };
    if !matches!(timeout(LAST_WRITES / 2, reserved).await, Ok(Ok(()))) {
        tracing::warn!(node = me.node, "failed to reserve the node's name for its next process");
    }
}

async fn reserve(kv: &dyn Kv, me: &NodeRef, lease: LeaseId) -> Result<(), Failure> {
    let scope = Scope::default().and_key(&NodeKey::new(&me.node)).and_key(&NodeSeenKey::new(&me.node));
    commit(kv, &scope, |view| reserve_name(view, me, lease)).await.map(drop)
}
