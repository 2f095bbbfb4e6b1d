//! Delivers a follower's acknowledgement after the follower has lost the acknowledged entries.
//!
//! Heartbeats have their own connection, so they can report the loss while the acknowledgement is still in flight. From
//! then on the leader must ignore it. Otherwise it would count a copy towards a quorum that it knows to be lost.
//!
//! A leader either streams entries to a follower, or probes for the end of the follower's log. To delay the response to
//! a probe, the fault starts with a first, smaller loss. It gives up if another fault interferes.

use std::time::Duration;

use super::delay::Hold;
use super::fault::Kind;
use super::log_damage::LogDamage;
use super::world::World;

/// The limit of each phase. It is below the timeout of an append, after which the leader discards the response.
const PHASE: Duration = Duration::from_millis(900);

/// The fault in progress.
pub struct LateResponse {
    leader: usize,
    term: u64,
    follower: usize,
    member_id: u64,
    /// The follower's boot count after the last restart that this fault caused.
    boots: u64,
    phase: Phase,
    deadline: Duration,
}

/// What the fault waits for.
enum Phase {
    /// The leader detects the first loss.
    FirstLoss,
    /// The follower has accepted an append or a probe.
    Match,
    /// The follower responds to the next one.
    Response(Hold),
    /// The leader detects that the log is lost.
    Loss(Hold),
    /// The deadline. The response is delivered, and each step checks what the leader counts.
    End,
}

impl LateResponse {
    /// Starts the fault. Returns `None` if `follower` is not a running follower.
    pub fn start(world: &mut World, follower: usize, to_probe: bool) -> Option<Self> {
        let leader = world.leader().filter(|leader| *leader != follower)?;
        let mut fault = Self {
            leader,
            term: world.nodes[leader].handle()?.inspect().term,
            follower,
            member_id: world.nodes[follower].handle()?.inspect().member_id,
            boots: world.nodes[follower].boots(),
            phase: Phase::Match,
            deadline: world.now() + PHASE,
        };
        if !world.is_serving(follower) {
            return None;
        }
        if to_probe && world.damage_log(follower, LogDamage::Stale, Duration::ZERO) {
            fault.boots += 1;
            fault.phase = Phase::FirstLoss;
        }
        Some(fault)
    }

    /// Advances the fault after a step of the world. Returns `None` once it has ended, which releases a held response.
    pub fn advance(mut self, world: &mut World) -> Option<Self> {
        let leader = world.nodes[self.leader].handle()?;
        let has_same_leader = world.leader() == Some(self.leader) && leader.inspect().term == self.term;
        if !has_same_leader || world.nodes[self.follower].boots() > self.boots || world.now() > self.deadline
        {
            return None;
        }
        let matched = leader.matched_index(self.member_id);
        self.phase = match self.phase {
            Phase::FirstLoss if matched.is_none() => Phase::Match,
            Phase::Match if matched.is_some() => {
                let addr = world.nodes[self.follower].peer_addr();
                Phase::Response(world.nodes[self.leader].net.outgoing.hold(&addr)?)
            }
            Phase::Response(hold) if hold.has_response() && matched.is_some() => {
                if !world.kill_and_damage_log(self.follower, LogDamage::AllMissing, Duration::ZERO) {
                    return None;
                }
                self.boots += 1;
                Phase::Loss(hold)
            }
            Phase::Loss(hold) if matched.is_none() => {
                drop(hold);
                world.trace.note(world.now(), "delivered a response from before the loss of a log");
                *world.injected.entry(Kind::LateResponse).or_default() += 1;
                Phase::End
            }
            Phase::End => {
                self.check(world, matched);
                return Some(self);
            }
            _ => return Some(self),
        };
        self.deadline = world.now() + PHASE;
        Some(self)
    }

    fn check(&self, world: &mut World, matched: Option<u64>) {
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
