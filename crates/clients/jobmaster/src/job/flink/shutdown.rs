//! Shortens the end of an application that its deployment has stopped with a savepoint.
//!
//! The next job waits until these processes are dead (P9): a thread of main() or a partitioned TaskManager could still
//! write. But all tasks have committed their output and closed by now, so the processes need no orderly exit.

use std::time::Duration;

use records::keys::{FlinkLeaderKey, JobKey};
use records::record::Job;
use records::{JobId, Scope, View};
use tokio::time::{sleep, timeout};

use crate::engine::flink::PERIOD;
use crate::job::owner::Owner;

const POLL: Duration = Duration::from_millis(20);

/// True for a TaskManager of such an application.
pub(in crate::job) async fn has_closed_its_tasks(owner: &Owner, job: &Job) -> bool {
    match job.task_manager() {
        Some(own) => is_stopped(owner, &own.application).await,
        None => false,
    }
}

/// Returns once the JobManager of such an application has deleted its files, after which it resigns. Never returns for
/// another application.
pub(super) async fn until_cleaned_up(owner: &Owner) {
    if !is_stopped(owner, &owner.id).await {
        return std::future::pending().await;
    }
    let key = FlinkLeaderKey { cluster: owner.id.to_string() };
    let has_resigned = |view: View| view.created_at(&key) == Ok(None);
    while !View::load(&*owner.node.kv, Scope::default().and_key(&key)).await.is_ok_and(has_resigned) {
        sleep(POLL).await;
    }
}

async fn is_stopped(owner: &Owner, application: &JobId) -> bool {
    let key = JobKey::new(application);
    let Ok(Ok(view)) = timeout(PERIOD, View::load(&*owner.node.kv, Scope::default().and_key(&key))).await
    else {
        return false;
    };
    view.readable(&key).ok().flatten().is_some_and(|job| job.membership.is_some() && job.snapshots.stopped)
}
