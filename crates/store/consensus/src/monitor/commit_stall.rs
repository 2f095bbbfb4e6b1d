//! Detects a leader that cannot commit although a quorum responds to its heartbeats, which need no disk.
//!
//! Such a leader confirms no read index. Every replica's probes, metrics and status then report that there is no
//! quorum, as they do when the followers are down.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::leader::handler::CommitStall;
use crate::types::status::RaftStatus;

/// How long entries may wait without any commit, unless the election timeouts are raised.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(5);
/// The wait is counted in this many steps, so that a pause of this process counts as one.
const STEPS: u32 = 5;

/// The task that detects the stall.
pub(crate) struct CommitStallMonitor {
    pub(crate) stall: Arc<CommitStall>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) limit: Duration,
}

impl CommitStallMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        let (mut seen, mut steps) = (None, 0);
        while self.status.wait_for(RaftStatus::is_leader).await.is_ok() {
            tokio::time::sleep(self.limit / STEPS).await;
            let waiting = waiting_at(&self.status.borrow());
            steps = if waiting == seen { (steps + 1).min(STEPS + 1) } else { 0 };
            seen = waiting;
            if let Some((_, committed)) = waiting.filter(|_| steps == STEPS) {
                tracing::warn!(
                    committed,
                    limit = ?self.limit,
                    "failed to commit: no quorum has synced the next entry; check the members and their disks"
                );
                self.stall.set(committed);
            }
        }
    }
}

/// Returns the term and the commit index of a leader that has uncommitted entries.
fn waiting_at(status: &RaftStatus) -> Option<(u64, u64)> {
    (status.is_leader() && status.last_log > status.committed).then_some((status.term, status.committed))
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_leader_that_commits_nothing_stalls() {
        let idle =
            RaftStatus { member_id: 1, leader: Some(1), committed: 7, last_log: 7, ..RaftStatus::default() };
        let (status, stall) = (watch::Sender::new(idle), Arc::new(CommitStall::default()));
        tokio::spawn(
            CommitStallMonitor { stall: stall.clone(), status: status.subscribe(), limit: STALL_LIMIT }.run(),
        );
        sleep(3 * STALL_LIMIT).await;
        assert!(!stall.is_at(7), "an idle leader");
        for committed in 7..12 {
            status.send_modify(|status| (status.committed, status.last_log) = (committed, 100));
            sleep(STALL_LIMIT * 9 / 10).await;
            assert!(!stall.is_at(committed), "a leader that commits slowly");
        }
        sleep(STALL_LIMIT / 2).await;
        assert!(stall.is_at(11));
        assert!(!stall.is_at(12));
    }
}
