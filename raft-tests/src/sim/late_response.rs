//! Injects one fault: the leader receives a follower's acknowledgement after the follower has lost the acknowledged
//! entries.
//!
//! The fault holds the acknowledgement in the network, deletes the follower's log, and waits until the leader learns of
//! the loss from a heartbeat, which has its own connection. Then the fault delivers the acknowledgement. The leader
//! must ignore it, or it would count a lost copy towards a quorum. The fault gives up if another fault interferes.
//!
//! A leader either streams entries to a follower, or *probes* for the end of the follower's log. To delay the response
//! to a probe, the fault first removes the follower's latest entries, which makes the leader probe.

use std::time::Duration;

use super::delay::Hold;
use super::fault::Kind;
use super::log_damage::LogDamage;
use super::world::World;

/// Each phase's timeout. It is below the leader's append timeout, so the leader still awaits the held response.
const PHASE_TIMEOUT: Duration = Duration::from_millis(900);

pub(crate) struct LateResponse {
    leader: usize,
    term: u64,
    follower: usize,
    member_id: u64,
    /// The follower's start count after the last restart that this fault caused.
    expected_starts: u64,
    phase: Phase,
    deadline: Duration,
}

/// The phases in order. Each but the last is named after the event that it waits for.
enum Phase {
    /// Only for a probe: the leader detects that the follower lost its latest entries, and starts to probe.
    FirstLoss,
    /// The follower has accepted an append or a probe.
    Matched,
    /// The follower responds to the next append or probe. That response is held.
    Response(Hold),
    /// The leader detects that the log is lost.
    LogLoss(Hold),
    /// The response is delivered. Until the deadline, the match index must not exceed the end of the follower's log.
    Verify,
}

impl LateResponse {
    /// Starts the fault. It delays the response to a probe if `delay_probe`, and otherwise the response to an append.
    /// Returns `None` unless `follower` is a follower that serves requests.
    pub(crate) fn start(world: &mut World, follower: usize, delay_probe: bool) -> Option<Self> {
        let leader = world.leader().filter(|leader| *leader != follower)?;
        let mut fault = Self {
            leader,
            term: world.nodes[leader].handle()?.inspect().term,
            follower,
            member_id: world.nodes[follower].handle()?.inspect().member_id,
            expected_starts: world.nodes[follower].start_count(),
            phase: Phase::Matched,
            deadline: world.now() + PHASE_TIMEOUT,
        };
        if !world.is_serving(follower) {
            return None;
        }
        if delay_probe && world.damage_log(follower, LogDamage::Stale, Duration::ZERO) {
            fault.expected_starts += 1;
            fault.phase = Phase::FirstLoss;
        }
        Some(fault)
    }

    /// Advances the fault after a step of the world. Returns `None` once it has ended, which releases a held response.
    pub(crate) fn advance(mut self, world: &mut World) -> Option<Self> {
        let leader = world.nodes[self.leader].handle()?;
        let has_same_leader = world.leader() == Some(self.leader) && leader.inspect().term == self.term;
        let has_restarted = world.nodes[self.follower].start_count() > self.expected_starts;
        if !has_same_leader || has_restarted || world.now() > self.deadline {
            return None;
        }
        // The leader's match index for the follower. It becomes `None` when the leader detects that entries are lost.
        let matched = leader.matched_index(self.member_id);
        self.phase = match self.phase {
            Phase::FirstLoss if matched.is_none() => Phase::Matched,
            Phase::Matched if matched.is_some() => {
                let addr = world.nodes[self.follower].peer_addr();
                Phase::Response(world.nodes[self.leader].net.outgoing.hold(&addr)?)
            }
            Phase::Response(hold) if hold.has_response() && matched.is_some() => {
                if !world.crash_and_damage(self.follower, LogDamage::AllMissing, Duration::ZERO) {
                    return None;
                }
                self.expected_starts += 1;
                Phase::LogLoss(hold)
            }
            Phase::LogLoss(hold) if matched.is_none() => {
                drop(hold);
                world.trace.record(world.now(), "delivered a response from before the loss of a log");
                *world.fault_counts.entry(Kind::LateResponse).or_default() += 1;
                Phase::Verify
            }
            Phase::Verify => {
                self.check_matched_index(world, matched);
                return Some(self);
            }
            _ => return Some(self),
        };
        self.deadline = world.now() + PHASE_TIMEOUT;
        Some(self)
    }

    fn check_matched_index(&self, world: &mut World, matched: Option<u64>) {
        let Some(follower) = world.nodes[self.follower].handle() else { return };
        let stored = follower.log().last().map(|last| last.index).max(follower.inspect().checkpoint);
        if matched > stored {
            let name = &world.nodes[self.follower].name;
            let text =
                format!("the leader counts entry {matched:?} for {name}, whose log ends at {stored:?}");
            world.violation("late-response", text);
        }
    }
}
