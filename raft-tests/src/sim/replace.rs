//! Replaces a replica under load: removes the member, wipes its disk, and adds a new member on the same host. Like an
//! operator, it retries each request until the leader's membership shows the change.

use std::time::Duration;

use meta_raft::MemberChange;

use super::world::World;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A replacement in progress. Its `Debug` output is part of the trace hash.
#[derive(Debug, Clone)]
pub struct Replacement {
    pub(super) replica: usize,
    old: u64,
    new: u64,
    step: Step,
    /// When to send the next request to the leader.
    ask_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The old member is being removed.
    Removing,
    /// The disk is wiped, and the new member is being added.
    Placing,
    /// The new member has started, and is not a voter yet.
    Joining,
}

impl World {
    /// Starts to replace a replica, or the next one if it is the leader. Returns false if that is not possible now.
    pub(super) fn replace(&mut self, replica: usize) -> bool {
        let Some(leader) = self.leader().filter(|_| self.replacement.is_none()) else { return false };
        let replica = if replica == leader { (replica + 1) % self.nodes.len() } else { replica };
        if self.relocation.as_ref().is_some_and(|current| current.replica == replica) {
            return false;
        }
        let Some(handle) = self.nodes[replica].handle() else { return false };
        // Member ids must fit a signed integer, and 0 means none.
        let (old, new) = (handle.inspect().member_id, (self.rng.below(u64::MAX) >> 1).max(1));
        self.replacement = Some(Replacement { replica, old, new, step: Step::Removing, ask_at: self.now() });
        true
    }

    /// Advances the replacement if the leader's membership shows the last change, and otherwise retries the request.
    pub(super) fn continue_replacement(&mut self) {
        let Some(mut current) = self.replacement.take() else { return };
        let Some(leader) = self.leader() else { return self.replacement = Some(current) };
        let Some(leading) = self.nodes[leader].handle() else { return self.replacement = Some(current) };
        let members = leading.members();
        let is_member = |id: u64| members.iter().any(|member| member.id == id);
        let is_voter = members.iter().any(|member| member.id == current.new && member.voter);
        let next = match current.step {
            Step::Removing if !is_member(current.old) => Step::Placing,
            Step::Placing if is_member(current.new) => Step::Joining,
            Step::Joining if is_voter => {
                return self.trace.note(self.now(), format_args!("replaced {current:?}"));
            }
            step => step,
        };
        if next != current.step {
            current.step = next;
            current.ask_at = self.now();
            match next {
                Step::Placing => self.lose_disk(current.replica),
                Step::Joining => self.restart(current.replica),
                Step::Removing => {}
            }
        } else if self.now() >= current.ask_at {
            let peer_addr = self.nodes[current.replica].peer_addr();
            match current.step {
                Step::Removing => {
                    self.nodes[leader].change_members(MemberChange::Remove { id: current.old });
                }
                Step::Placing => {
                    let change = MemberChange::Add { id: current.new, peer_addr, learner: false };
                    self.nodes[leader].change_members(change);
                }
                // The new member claims its slot and is promoted automatically.
                Step::Joining => {}
            }
            current.ask_at = self.now() + RETRY_INTERVAL;
        }
        self.replacement = Some(current);
    }

    /// Simulates a new machine with the same host name and an empty disk.
    fn lose_disk(&mut self, replica: usize) {
        let node = self.nodes[replica].clone();
        self.trace.note(self.now(), format_args!("{} has a new disk", node.name));
        self.sim.crash(node.name.as_str());
        node.on_crash(None);
        node.lose_disk();
        self.observer.forget(replica);
        self.restarts.remove(&replica);
    }
}
