//! Records the size of a TaskManager's local state in its job.

use std::time::Duration;

use client_runtime::blocking::blocking;
use records::applications;
use records::record::Job;
use tokio::time::sleep;

use crate::engine::flink::application::local_state;
use crate::job::owner::Owner;

const INTERVAL: Duration = Duration::from_secs(15);
/// Less counts as none.
const MIN_BYTES: u64 = 1 << 20;

/// A job's size swings by up to a half with each checkpoint and compaction, which is no reason for a write.
fn has_changed(reported: u64, measured: u64) -> bool {
    measured > reported.saturating_add(reported / 4) || measured < reported / 5 * 2
}

/// Runs while the TaskManager does.
pub(crate) async fn report_local_state(owner: &Owner, job: &Job) -> ! {
    let (Some(node), Some(own)) = (&owner.node.applications, job.task_manager()) else {
        std::future::pending::<!>().await;
    };
    let mut reported = own.local_state_bytes;
    loop {
        sleep(INTERVAL).await;
        let (work_dir, id) = (node.work_dir.clone(), owner.id.clone());
        let measured = blocking(move || local_state::size(&work_dir, &id)).await;
        let measured = if measured < MIN_BYTES { 0 } else { measured };
        if has_changed(reported, measured) {
            owner.note(|view| applications::report_local_state(view, &owner.id, owner.epoch, measured)).await;
            reported = measured;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_that_swings_between_one_and_two_copies_is_written_once() {
        assert!(has_changed(0, 100) && has_changed(100, 200) && has_changed(200, 0));
        assert!(!has_changed(200, 100) && !has_changed(200, 240) && !has_changed(0, 0));
    }
}
