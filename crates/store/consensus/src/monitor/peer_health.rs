//! Logs on the leader when a member stops responding and when it responds again: one line per change of state.

use std::collections::BTreeSet;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::membership::handler::MembershipHandler;
use crate::types::status::{MemberStatus, RaftStatus};

/// The task that reports unreachable members.
pub(crate) struct PeerHealthMonitor {
    pub(crate) handler: MembershipHandler,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl PeerHealthMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        let mut down = BTreeSet::new();
        while let Ok(term) = self.status.wait_for(RaftStatus::is_leader).await.map(|status| status.term) {
            tokio::time::sleep(self.handler.unreachable_after).await;
            let status = self.status.borrow().clone();
            // A new leader has not heard from any member yet.
            if !status.is_leader() || status.term != term {
                continue;
            }
            let reachable = self.handler.replication(&self.handler.raft.metrics().borrow_watched()).reachable;
            for MemberStatus { id, member, .. } in changes(&mut down, &status.members, &reachable) {
                let (name, address) = (&member.name, &member.peer_addr);
                if down.contains(id) {
                    tracing::warn!(name, address, "member is unreachable; retrying in the background");
                } else {
                    tracing::info!(name, address, "member is reachable again");
                }
            }
        }
    }
}

/// Updates the set of members that are `down`, and returns those whose state changed.
fn changes<'a>(
    down: &mut BTreeSet<u64>,
    members: &'a [MemberStatus],
    reachable: &BTreeSet<u64>,
) -> Vec<&'a MemberStatus> {
    let started = || members.iter().filter(|status| !status.member.is_vacant());
    let now = started().map(|status| status.id).filter(|id| !reachable.contains(id)).collect();
    let before = std::mem::replace(down, now);
    started().filter(|status| before.contains(&status.id) != down.contains(&status.id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::member::Member;

    #[test]
    fn a_member_is_reported_once_per_change() {
        let member = |id, name: &str| MemberStatus {
            id,
            member: Member { name: name.into(), ..Member::default() },
            voter: true,
        };
        let members = [member(1, "a"), member(2, "b"), member(3, "")];
        let mut down = BTreeSet::new();
        let mut reported = |reachable: &[u64]| -> Vec<u64> {
            let changed = changes(&mut down, &members, &reachable.iter().copied().collect());
            changed.iter().map(|status| status.id).collect()
        };
        assert_eq!(reported(&[1]), [2], "a member that has never started is not reported");
        assert!(reported(&[1]).is_empty());
        assert_eq!(reported(&[1, 2]), [2]);
        assert!(reported(&[1, 2]).is_empty());
    }
}
