//! Prepares the move of an application's process: waits for the replacements, so that the pause is short, and then takes a
//! checkpoint, so that the job repeats little work.

use std::time::Duration;

use client_runtime::flink_leader;
use records::applications::{Readiness, move_scope};
use records::keys::JobKey;
use records::record::{Job, JobState};
use records::{JobId, Scope, View};
use tokio::time::{Instant, sleep, timeout};

use super::operations;
use crate::engine::flink::application::client;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// How long a drain waits for the checkpoint. The job then continues from an earlier one.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long finding the JobManager may take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a drain waits for the replacements to get their nodes, and to start.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How the wait for the replacements has ended.
#[derive(Debug, PartialEq, Eq)]
enum Replacements {
    Ready,
    NoCapacity,
    /// The job has restarted, or the store or the JobManager does not respond.
    Unknown,
}

/// `own` is this JobMaster's job, a process of the application `id`. Returns whether it moves.
///
/// A process that `may_stay` does so if a replacement has no capacity. It could not return to its cordoned node, and would
/// compete with the processes that must move.
pub(crate) async fn prepare_move(
    owner: &Owner,
    id: &JobId,
    application: &Job,
    own: &Job,
    may_stay: bool,
) -> bool {
    if application.state != JobState::Running {
        return true;
    }
    let Ok(Ok(cluster)) = owner.secrets(own).await.map(|secrets| client(id, own, &secrets)) else {
        return true;
    };
    let flink = Flink::observing(cluster);
    let prepare = async {
        let found = async {
            while flink.cluster.current_address().is_err() {
                sleep(PERIOD / 50).await;
            }
        };
        let has_leader = timeout(LEADER_TIMEOUT, found).await.is_ok();
        if has_leader && application.is_replaced_first() {
            match timeout(START_TIMEOUT, until_replaced(owner, &flink, id, application)).await {
                Ok(Replacements::NoCapacity) if may_stay => return false,
                Ok(Replacements::Ready) => {
                    tracing::info!("the replacements of the moving processes are ready")
                }
                Ok(_) | Err(_) => tracing::info!("the process moves before all replacements are ready"),
            }
        }
        if application.snapshots.interval_ms != Some(0) {
            // Flink's cause may quote a secret.
            match timeout(CHECKPOINT_TIMEOUT, operations::checkpoint(&flink, id.as_str())).await {
                Ok(Ok(())) => tracing::info!("took a checkpoint before the process moves"),
                Ok(Err(_)) | Err(_) => {
                    tracing::info!(
                        "the request for a checkpoint failed, unless another moving process made it first; see the JobManager's log"
                    );
                }
            }
        }
        true
    };
    tokio::select! {
        moves = prepare => moves,
        () = flink_leader::follow(&*owner.node.kv, &flink.cluster) => true,
    }
}

/// Every moving process waits for all replacements, so that they leave together.
async fn until_replaced(owner: &Owner, flink: &Flink, id: &JobId, before: &Job) -> Replacements {
    let began = Instant::now();
    let mut previous = None;
    loop {
        let current = readiness(owner, flink, id, before).await;
        if let Some(outcome) = conclude(previous, current, began.elapsed()) {
            return outcome;
        }
        previous = current;
        sleep(PERIOD / 5).await;
    }
}

/// Returns `None` while waiting is of use.
fn conclude(
    previous: Option<Readiness>,
    current: Option<Readiness>,
    waited: Duration,
) -> Option<Replacements> {
    match current {
        Some(Readiness::Starting) => None,
        Some(Readiness::Unplaced) if waited < PLACEMENT_TIMEOUT => None,
        Some(Readiness::Unplaced) => Some(Replacements::NoCapacity),
        // No replacement starts within one poll. The process that lacked one has begun its wait earlier, and has left.
        Some(Readiness::Ready) | None if previous == Some(Readiness::Unplaced) => {
            Some(Replacements::NoCapacity)
        }
        Some(Readiness::Ready) => Some(Replacements::Ready),
        None => Some(Replacements::Unknown),
    }
}

/// Returns `None` if the job is already interrupted, or the store or the JobManager does not respond.
async fn readiness(owner: &Owner, flink: &Flink, id: &JobId, before: &Job) -> Option<Readiness> {
    let (kv, key) = (&*owner.node.kv, JobKey::new(id));
    let job = View::load(kv, Scope::default().and_key(&key)).await.ok()?.readable(&key).ok()??;
    if job.state != JobState::Running || job.attempt != before.attempt {
        return None;
    }
    let view = View::load(kv, move_scope(id, &job)).await.ok()?;
    Readiness::of(&view, (id, &job), &flink.cluster.task_managers().await.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_leaves_first_does_not_hide_the_lack_of_capacity() {
        let [unplaced, starting, ready] =
            [Readiness::Unplaced, Readiness::Starting, Readiness::Ready].map(Some);
        assert_eq!(conclude(None, unplaced, Duration::ZERO), None);
        assert_eq!(conclude(starting, unplaced, PLACEMENT_TIMEOUT), Some(Replacements::NoCapacity));
        assert_eq!(conclude(unplaced, ready, Duration::ZERO), Some(Replacements::NoCapacity));
        assert_eq!(conclude(unplaced, None, Duration::ZERO), Some(Replacements::NoCapacity));
        assert_eq!(conclude(starting, ready, PLACEMENT_TIMEOUT), Some(Replacements::Ready));
    }
}
