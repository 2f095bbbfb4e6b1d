//! Asks the dispatchers for promises while the node's lease cannot be renewed. `records::fencing` has the protocol.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use job_guard::control::Boottime;
use records::record::Fence;
use tokio::time::{Instant, sleep, sleep_until};

use crate::state::witnesses::Witnesses;
use crate::supervisor::pipes::GuardPipes;

/// How often the renewals are checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The rounds of requests within the time of one promise, so that several may fail.
const ROUNDS_PER_PROMISE: u32 = 6;

/// Has the fences that needed promises last. After a restart, the guard of an attempt that has ended no longer names its fence.
const OVERDUE: &str = "overdue-fences.json";

/// Returns the fences for which the previous process was asking.
pub(super) fn of_predecessor(work_dir: &Path) -> Vec<Fence> {
    serde_json::from_slice(&fs::read(work_dir.join(OVERDUE)).unwrap_or_default()).unwrap_or_default()
}

/// Neither waits for the disk nor reports an error. A stale or missing file extends no deadline.
fn save(work_dir: &Path, fences: Vec<Fence>) {
    let path = work_dir.join(OVERDUE);
    tokio::task::spawn_blocking(move || match fences.is_empty() {
        true => fs::remove_file(path),
        false => fs::write(path, serde_json::to_vec(&fences)?),
    });
}

/// Asks whenever a renewal is overdue.
pub(super) async fn run(pipes: &GuardPipes, client: &Witnesses, work_dir: &Path) -> ! {
    let (mut reported, mut saved) = (None, Vec::new());
    loop {
        let fences = pipes.overdue();
        if fences != saved {
            saved.clone_from(&fences);
            save(work_dir, fences.clone());
        }
        let Some(valid_ms) = fences.iter().map(Fence::valid_ms).min() else {
            reported = None;
            client.problem.lock().take();
            sleep(CHECK_EVERY).await;
            continue;
        };
        let interval = Duration::from_millis(valid_ms) / ROUNDS_PER_PROMISE;
        let (next, sent_at) = (Instant::now() + interval, Boottime::now());
        let leases: BTreeSet<_> = fences.iter().map(|fence| fence.lease).collect();
        let witnesses: BTreeSet<_> = fences.iter().flat_map(|fence| &fence.witnesses).cloned().collect();
        let responses = client.ask(&witnesses, &leases, interval * 2).await;
        pipes.promised(sent_at, |witness, lease| responses.has_promised(witness, lease));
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
            client.problem.lock().clone_from(&problem);
            reported = Some(problem);
        }
        sleep_until(next).await;
    }
}
