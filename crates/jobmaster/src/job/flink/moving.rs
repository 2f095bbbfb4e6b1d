//! Takes a checkpoint of an application just before one of its processes moves, so that it repeats little work.

use std::time::Duration;

use cluster_member::flink_leader;
use records::JobId;
use records::record::{Job, JobState};
use tokio::time::{sleep, timeout};

use super::operations;
use crate::engine::flink::application::client;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// How long a drain waits for the checkpoint. The job then continues from an earlier one.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long finding the JobManager may take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// `own` is this JobMaster's job, a process of the application `id`.
pub(crate) async fn checkpoint_before_move(owner: &Owner, id: &JobId, application: &Job, own: &Job) {
    if application.state != JobState::Running || application.snapshots().interval_ms == Some(0) {
        return;
    }
    let Ok(Ok(cluster)) = owner.secrets(own).await.map(|secrets| client(id, own, &secrets)) else {
        return;
    };
    let flink = Flink::observing(cluster);
    let checkpoint = async {
        let found = async {
            while flink.cluster.current_address().is_err() {
                sleep(PERIOD / 50).await;
            }
        };
        timeout(LEADER_TIMEOUT, found).await.is_ok()
            && operations::checkpoint(&flink, id.as_str()).await.is_ok()
    };
    let is_taken = tokio::select! {
        taken = timeout(CHECKPOINT_TIMEOUT, checkpoint) => taken == Ok(true),
        () = flink_leader::follow(&*owner.host.kv, &flink.cluster) => false,
    };
    // Flink's cause may quote a secret.
    match is_taken {
        true => tracing::info!("took a checkpoint before the process moves"),
        false => {
            tracing::info!("the process moves without a new checkpoint; the JobManager's log has the cause")
        }
    }
}
