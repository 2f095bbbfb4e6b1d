//! Replaces a simulated replica under load: removes the member, wipes its disk, and adds a new member on the same host.
//! Like an operator, it retries each request until the leader's membership shows the change. Here `nodes` are the
//! replicas' hosts, and `replica` and `leader` are indexes into them.

use std::time::Duration;

use consensus::MemberChange;

use super::world::World;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A replacement in progress. Its `Debug` output is part of the trace hash, by which two runs of a seed are compared.
#[derive(Debug, Clone)]
pub(crate) struct Replacement {
    pub(super) replica: usize,
    /// The id of the member that is removed.
    old: u64,
    /// The id of the member that is added.
    new: u64,
    step: Step,
    /// When to send the next request to the leader.
    ask_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Removing,
    /// The disk is wiped, and the new member is being added.
    Placing,
    /// The new member has started, and is not a voter yet.
    Joining,
}

impl World {
    /// Starts to replace `replica`, or the next replica if `replica` leads. Returns false if it cannot start now.
    pub(super) fn replace(&mut self, replica: usize) -> bool {
        let Some(leader) = self.leader().filter(|_| self.replacement.is_none()) else { return false };
        let replica = if replica == leader { (replica + 1) % self.nodes.len() } else { replica };
        if self.relocation.as_ref().is_some_and(|relocation| relocation.replica == replica) {
            return false;
        }
        let Some(handle) = self.nodes[replica].handle() else { return false }; // The replica is down.
        // Member ids must fit a signed integer, and 0 means none.
        let (old, new) = (handle.inspect().member_id, (self.rng.below(u64::MAX) >> 1).max(1));
        self.replacement = Some(Replacement { replica, old, new, step: Step::Removing, ask_at: self.now() });
        true
    }

    /// Advances the replacement if the leader's membership shows the last change, and otherwise retries the request.
    pub(super) fn continue_replacement(&mut self) {
        let Some(mut replacement) = self.replacement.take() else { return };
        let Some(leader) = self.leader() else { return self.replacement = Some(replacement) };
        let Some(handle) = self.nodes[leader].handle() else { return self.replacement = Some(replacement) };
        let members = handle.members();
        let is_member = |id: u64| members.iter().any(|member| member.id == id);
        let is_voter = members.iter().any(|member| member.id == replacement.new && member.voter);
        let next = match replacement.step {
            Step::Removing if !is_member(replacement.old) => Step::Placing,
            Step::Placing if is_member(replacement.new) => Step::Joining,
            Step::Joining if is_voter => {
                return self.trace.record(self.now(), format_args!("replaced {replacement:?}"));
            }
            step => step,
        };
        if next != replacement.step {
            replacement.step = next;
            replacement.ask_at = self.now();
            match next {
                Step::Placing => self.replace_disk(replacement.replica),
                Step::Joining => self.restart(replacement.replica),
                Step::Removing => {}
            }
        } else if self.now() >= replacement.ask_at {
            let peer_addr = self.nodes[replacement.replica].peer_addr();
            match replacement.step {
                Step::Removing => {
                    self.nodes[leader].change_members(MemberChange::Remove { id: replacement.old });
                }
                Step::Placing => {
                    let change = MemberChange::Add { id: replacement.new, peer_addr, learner: false };
                    self.nodes[leader].change_members(change);
                }
                // No request is needed: the new member joins, and is promoted to a voter automatically.
                Step::Joining => {}
            }
            replacement.ask_at = self.now() + RETRY_INTERVAL;
        }
        self.replacement = Some(replacement);
    }

    /// Simulates a new machine with the same host name and an empty disk.
    fn replace_disk(&mut self, replica: usize) {
        let node = self.nodes[replica].clone();
        self.trace.record(self.now(), format_args!("{} has a new disk", node.name));
        self.sim.crash(node.name.as_str());
        node.on_crash(None); // `None`: no power cut.
        node.replace_disk();
        self.observer.forget(replica); // The invariants must not compare the new member with the old one.
        self.restart_at.remove(&replica); // Cancels a restart that another fault has scheduled.
    }
}
