//! Advances lease time and revokes expired leases, on the leader.
//!
//! Lease time is part of the state and advances with each batch's stamp. While leases exist and there are no writes,
//! the task proposes a tick. It reads the expired leases from the state on every pass, so a failed revoke is retried.

use std::sync::Arc;
use std::time::Duration;

use kv_types::{Command, LeaseId};
use tokio::time::MissedTickBehavior;

use crate::context::Context;

/// Interval between passes. It is half of the 500 ms within which lease time must advance.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of leases that one log entry revokes.
const LEASES_PER_ENTRY: usize = 1_024;
/// Timeout of one proposal. The next pass retries it.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Expires leases while this replica is the leader, until shutdown.
pub(crate) async fn run(context: Arc<Context>) {
    let mut every = tokio::time::interval(POLL_INTERVAL);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut seen_time = 0;
    loop {
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            _ = every.tick() => {}
        }
        if !context.status.borrow().is_leader() {
            continue;
        }
        let (leases, time) = {
            let core = context.core.read();
            (!core.leases().is_empty(), core.lease_time_ms())
        };
        if !leases {
            continue;
        }
        if time == seen_time {
            propose(&context, Command::LeaseTick).await;
        }
        while expire_some(&context).await {}
        seen_time = context.core.read().lease_time_ms();
    }
}

/// Revokes one batch of expired leases, oldest first. Returns true if more may remain.
async fn expire_some(context: &Context) -> bool {
    let ids: Vec<LeaseId> = context.core.read().due_leases(LEASES_PER_ENTRY);
    let (leads, term) = {
        let now = context.status.borrow().clone();
        (now.is_leader(), now.term)
    };
    if ids.is_empty() || !leads || context.shutdown.is_cancelled() {
        return false;
    }
    let count = ids.len();
    let done = propose(context, Command::LeaseExpire { term, ids }).await;
    if done {
        context.metrics.leases_expired.inc_by(count as u64);
        tracing::debug!(count, "revoked expired leases");
    }
    done && count == LEASES_PER_ENTRY
}

async fn propose(context: &Context, command: Command) -> bool {
    match context.consensus.propose(None, &command, PROPOSE_TIMEOUT).await {
        Ok(outcome) => outcome.result.is_ok(),
        Err(error) => {
            tracing::debug!(%error, "failed to propose a lease tick or expiry; retrying");
            false
        }
    }
}
