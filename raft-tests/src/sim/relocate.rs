//! Moves a replica to another peer port while clients work: `member update` first, then a restart on the new port.

use std::time::Duration;

use consensus::MemberChange;

use super::world::World;

/// Interval between requests to the leader, until the leader's membership shows the new address.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct Relocation {
    pub(super) replica: usize, // An index into `World::nodes`, the replicas.
    id: u64,                   // The replica's member id.
    port: u16,                 // The new peer port.
    retry_at: Duration,
}

impl World {
    /// Starts to move `replica`, or the next one if another fault is replacing it. Returns false if that replica is down.
    pub(super) fn relocate(&mut self, replica: usize) -> bool {
        let is_being_replaced = self.replacement.as_ref().is_some_and(|current| current.replica == replica);
        let replica = if is_being_replaced { (replica + 1) % self.nodes.len() } else { replica };
        let Some(handle) = self.nodes[replica].handle() else { return false };
        let (id, port) = (handle.inspect().member_id, self.nodes[replica].peer_port.get() + 1);
        self.relocation = Some(Relocation { replica, id, port, retry_at: self.now() });
        true
    }

    /// Requests the update, and restarts the replica on its new port once the update is committed.
    pub(super) fn continue_relocation(&mut self) {
        let Some(Relocation { replica, id, port, retry_at }) = self.relocation.clone() else { return };
        let Some(leader) = self.leader() else { return };
        let Some(members) = self.nodes[leader].handle().map(|handle| handle.members()) else { return };
        let peer_addr = format!("{}:{port}", self.nodes[replica].name);
        if members.iter().any(|listed| listed.id == id && listed.member.peer_addr == peer_addr) {
            self.trace.record(self.now(), format_args!("moved to {peer_addr}"));
            self.relocation = None;
            self.nodes[replica].peer_port.set(port);
            // A replica that another fault keeps down starts on the new port later.
            if !self.restart_at.contains_key(&replica) {
                let downtime = self.rng.millis(50, 1000);
                self.crash(replica, false, downtime); // No power cut. It restarts after `downtime`.
            }
        } else if self.now() >= retry_at {
            self.nodes[leader].change_members(MemberChange::Update { id, peer_addr });
            self.relocation = Some(Relocation { replica, id, port, retry_at: self.now() + RETRY_INTERVAL });
        }
    }
}
