//! Asks the dispatchers for promises while the node's lease cannot be renewed. `records::fencing` has the protocol.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use job_guard::control::Boottime;
use records::record::Fence;
use tokio::time::{Instant, sleep, sleep_until};

use crate::state::Host;

/// How often the renewals are checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The rounds of requests within the time of one promise, so that several may fail.
const ROUNDS_PER_PROMISE: u32 = 6;

/// Asks whenever a renewal is overdue.
pub(super) async fn run(host: &Host) -> Infallible {
    let mut reported = None;
    loop {
        let fences = host.pipes.overdue();
        let Some(valid_ms) = fences.iter().map(Fence::valid_ms).min() else {
            reported = None;
            sleep(CHECK_EVERY).await;
            continue;
        };
        let interval = Duration::from_millis(valid_ms) / ROUNDS_PER_PROMISE;
        let (next, sent_at) = (Instant::now() + interval, Boottime::now());
        let leases: BTreeSet<_> = fences.iter().map(|fence| fence.lease).collect();
        let witnesses: BTreeSet<_> = fences.iter().flat_map(|fence| &fence.witnesses).cloned().collect();
        let responses = host.witnesses.ask(&witnesses, &leases, interval * 2).await;
        host.pipes.promised(sent_at, |witness, lease| responses.has_promised(witness, lease));
        let problem = responses.problem(&leases);
        if reported.as_ref() != Some(&problem) {
            match &problem {
                None => tracing::warn!(
                    "the node lease is overdue; the dispatchers have promised not to move its jobs"
                ),
                Some(problem) => tracing::warn!(
                    problem,
                    "the node lease is overdue, and jobs will be killed at their deadline"
                ),
            }
            reported = Some(problem);
        }
        sleep_until(next).await;
    }
}
