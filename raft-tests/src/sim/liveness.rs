//! Checks liveness while faults last: a majority that stays connected must serve, even if it is slow.
//!
//! Most seeds require progress only after all faults have healed. A seed with this phase instead stops injecting faults
//! at a random moment, and gives a random majority working links and running processes. All disks and links may be
//! slow, and the other replicas may stay crashed or partitioned. Writes, reads and lease renewals must then keep
//! succeeding, and the term may grow by at most `MAX_NEW_TERMS`. Some seeds add a flood of writes above the capacity. In
//! this file, `World::nodes` are the replicas.

use std::time::Duration;

use super::fault::Kind;
use super::inject::Faults;
use super::load::Load;
use super::rng::SimRng;
use super::world::World;

/// How long the majority may take to serve. Connections that a fault has broken time out first, and a replica that
/// starts or fetches a checkpoint needs dozens of disk operations.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const SERVE_FOR: Duration = Duration::from_secs(8); // How long the majority must then go on serving.
/// The longest time between two successful writes, two successful reads, or two successful lease renewals.
const MAX_GAP: Duration = Duration::from_secs(8);
/// In a flood, a write waits for up to one commit before its own. On the slowest disks, one of the probe's calls may fail.
const MAX_GAP_IN_FLOOD: Duration = Duration::from_secs(13);
const MAX_NEW_TERMS: u64 = 4;
const STALLED_SYNC: Duration = Duration::from_secs(10);
/// Faster disks have a capacity that is too expensive to exceed.
const MIN_FLOODED_SYNC: Duration = Duration::from_millis(300);
const FOREVER: Duration = Duration::from_secs(3600); // Longer than any simulation.

/// The conditions under which the majority must serve.
#[derive(Debug, Clone)]
pub(crate) struct Liveness {
    max_sync: Duration, // The longest disk operation in the majority.
    /// The shortest disk operation. If it equals `max_sync`, the replicas tend to act in lockstep.
    min_sync: Duration,
    round_trip: Duration,
    /// If false, the current leader is in the majority, and so no election is needed.
    excludes_leader: bool,
    is_flooded: bool,
    rng: SimRng,
}

impl Liveness {
    /// The faults that precede the phase. None damages files, because a repair can need more than a majority.
    pub(crate) const FAULTS: &'static [Kind] = &[
        Kind::CrashShort,
        Kind::CrashLong,
        Kind::PowerCutLong,
        Kind::CrashLeader,
        Kind::SlowDisk,
        Kind::SplitHalves,
        Kind::SplitSingle,
        Kind::SplitLeader,
        Kind::SplitOneWay,
        Kind::SplitBridge,
        Kind::SplitRing,
        Kind::Hold,
        Kind::Loss,
        Kind::LeaderMove,
    ];

    /// Draws disk and network latencies within the availability guarantee (`docs/learn/guarantees.md`).
    pub(crate) fn draw(rng: SimRng) -> Self {
        let max_sync = Duration::from_millis(*rng.pick(&[2, 100, 300, 600, 1000, 1000]));
        Self {
            max_sync,
            min_sync: if rng.one_in(2) { max_sync } else { max_sync / 4 },
            round_trip: Duration::from_millis(*rng.pick(&[2, 30, 150])),
            excludes_leader: !rng.one_in(3),
            is_flooded: max_sync >= MIN_FLOODED_SYNC && rng.fork("flood").one_in(2),
            rng,
        }
    }

    pub(crate) fn is_flooded(&self) -> bool {
        self.is_flooded
    }

    /// Runs the phase, and returns what went wrong. The caller ends the faults.
    pub(crate) fn check(&self, world: &mut World, faults: &mut Faults, load: &Load) -> Result<(), String> {
        let flood = load.flood();
        if self.is_flooded {
            // The timeout covers a few commits.
            flood.start(4 * (self.max_sync + self.round_trip));
        }
        let result = self.check_majority(world, faults, load);
        flood.stop();
        if flood.rejected() > 0 {
            *world.fault_counts.entry(Kind::Flood).or_default() += 1;
        }
        result
    }

    fn check_majority(&self, world: &mut World, faults: &mut Faults, load: &Load) -> Result<(), String> {
        let (start, first_term) = (world.now(), highest_term(world));
        let majority = self.choose_majority(world);
        world.trace.record(start, format_args!("liveness of {majority:?}: {self}"));
        faults.heal_within(world, &majority);
        self.slow_down(world);
        for replica in 0..world.nodes.len() {
            let is_down = world.restart_at.contains_key(&replica);
            match (majority.contains(&replica), is_down) {
                (true, true) => world.restart(replica),
                (true, false) => {}
                (false, true) => drop(world.restart_at.insert(replica, start + FOREVER)), // Stays down.
                (false, false) => self.inject_permanent_fault(world, faults, replica),
            }
        }
        // The replicated lease clock advances only with commits, so slow commits make leases expire late.
        world.lease_slack += RECOVERY_TIMEOUT + SERVE_FOR;
        *world.fault_counts.entry(Kind::SlowMajority).or_default() += 1;

        let is_running =
            |world: &World| majority.iter().all(|replica| world.nodes[*replica].handle().is_some());
        let keeps_electing = |world: &World| highest_term(world) > first_term + MAX_NEW_TERMS;
        // A leader whose disk has stalled serves for a moment, and then resigns. That election is part of the recovery.
        let has_working_leader = |world: &World| {
            world.leader().is_some_and(|leader| world.nodes[leader].disk_latency.min() < STALLED_SYNC)
        };
        // First wait until a write, a read and a renewal succeed. Each must have begun after `start`, and recently.
        let serves_again = |world: &World| {
            is_running(world)
                && has_working_leader(world)
                && load.served_since() > start.max(world.now().saturating_sub(MAX_GAP / 2))
        };
        let has_recovered =
            world.step_until(RECOVERY_TIMEOUT, |world| serves_again(world) || keeps_electing(world));
        // Then they must keep succeeding without a long gap, until one of each that began after `end` has succeeded.
        let end = world.now() + SERVE_FOR;
        let max_gap = if self.is_flooded { MAX_GAP_IN_FLOOD } else { MAX_GAP };
        let has_gap = |world: &World| world.now() > load.last_served() + max_gap;
        let flood_applied = load.flood().applied();
        let served_to_end = || load.served_since() > end;
        if has_recovered {
            world.step_until(FOREVER, |world| served_to_end() || has_gap(world) || keeps_electing(world));
        }
        let terms = highest_term(world).saturating_sub(first_term);
        let failure = if keeps_electing(world) {
            "keeps electing"
        } else if !has_recovered {
            "does not serve"
        } else if !served_to_end() {
            "stops serving"
        } else if self.is_flooded && load.flood().applied() == flood_applied {
            "acknowledges none of the flood's writes"
        } else {
            world.trace.record(world.now(), format_args!("live in {terms} terms"));
            return Ok(());
        };
        Err(format!("the majority {majority:?} {failure} with {self}; {terms} terms have passed"))
    }

    fn choose_majority(&self, world: &World) -> Vec<usize> {
        let replicas = world.nodes.len();
        let leader = world.leader().unwrap_or(0);
        let mut others: Vec<usize> = (0..replicas).filter(|replica| *replica != leader).collect();
        self.rng.shuffle(&mut others);
        let leader = (!self.excludes_leader).then_some(leader);
        leader.into_iter().chain(others).take(replicas / 2 + 1).collect()
    }

    /// Slows every replica, also outside the majority, as shared storage would.
    fn slow_down(&self, world: &World) {
        for (replica, node) in world.nodes.iter().enumerate() {
            node.disk_latency.set((self.min_sync, self.max_sync));
            for edge in world.links.peer_edges(replica) {
                world.links.set_latency(&world.sim, edge, self.round_trip / 2);
            }
        }
    }

    /// Gives a replica outside the majority one more permanent fault, or none.
    fn inject_permanent_fault(&self, world: &mut World, faults: &mut Faults, replica: usize) {
        match self.rng.below(4) {
            0 => world.crash(replica, false, FOREVER), // Without a power cut.
            1 => faults.isolate(world, replica),
            2 => world.nodes[replica].disk_latency.set((STALLED_SYNC, STALLED_SYNC)),
            _ => {}
        }
    }
}

impl std::fmt::Display for Liveness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { min_sync, max_sync, round_trip, .. } = self;
        let flood = if self.is_flooded { "a flood, " } else { "" };
        write!(f, "{flood}syncs of {min_sync:?} to {max_sync:?} and round trips of {round_trip:?}")
    }
}

fn highest_term(world: &World) -> u64 {
    world.nodes.iter().filter_map(|node| Some(node.handle()?.inspect().term)).max().unwrap_or(0)
}
