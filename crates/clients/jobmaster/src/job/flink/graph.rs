//! Asks the dispatchers for the slots that the graph of an application's job needs.

use client_runtime::blocking::blocking;
use job_guard::spec::AttemptDir;
use records::applications::report;
use tokio::time::sleep;

use crate::engine::flink::PERIOD;
use crate::engine::flink::application::graph::GraphReport;
use crate::job::owner::Owner;

/// Reads the JobManager's report.
pub(super) async fn read_report(dir: &AttemptDir) -> GraphReport {
    let dir = dir.clone();
    blocking(move || GraphReport::read(&dir)).await
}

/// Keeps reading, because a script may submit its streaming job after batch jobs.
pub(super) async fn request_graph_slots(owner: &Owner, dir: &AttemptDir) -> ! {
    let mut requested = 0;
    loop {
        let slots = read_report(dir).await.slots;
        if slots > requested {
            tracing::info!(slots, "the job's graph needs more slots than its run's parallelism");
            owner
                .note(|view| {
                    report(view, &owner.id, owner.epoch, |application| application.graph_slots = slots)
                })
                .await;
            requested = slots;
        }
        sleep(PERIOD).await;
    }
}
