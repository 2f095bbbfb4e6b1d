//! Checks liveness while faults last: a majority that stays connected must serve, even if it is slow.
//!
//! The other seeds ask for progress only after all faults have ended. Here the faults stop changing at a random moment.
//! A random majority, the core, gets working links and running processes, but its disks and links may be slow.
//! Every other fault becomes permanent. Writes, reads and lease renewals must go on, in few terms.

use std::time::Duration;

use super::fault::Kind;
use super::inject::Faults;
use super::load::Load;
use super::rng::SimRng;
use super::world::World;

/// How long the core may take to serve. Connections that a fault has broken time out first, and a replica that
/// starts or fetches a checkpoint needs dozens of disk operations.
const RECOVER_WITHIN: Duration = Duration::from_secs(120);
/// How long the core must then go on serving.
const SERVE_FOR: Duration = Duration::from_secs(8);
/// The longest time between two successful calls of one kind.
const MAX_GAP: Duration = Duration::from_secs(8);
/// The most terms that may pass in the whole phase.
const MAX_TERMS: u64 = 4;
/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(3600);

/// The state that a liveness seed keeps its cluster in.
#[derive(Debug, Clone)]
pub struct Liveness {
    /// The longest disk operation in the core.
    sync: Duration,
    /// The shortest one. With both equal, the replicas tend to act in lockstep.
    shortest_sync: Duration,
    round_trip: Duration,
    /// If false, the current leader is in the core, and so it need not change.
    excludes_leader: bool,
    rng: SimRng,
}

impl Liveness {
    /// The faults that precede the phase. The others damage data, and recovering from that can need more than a majority.
    pub const FAULTS: &'static [Kind] = &[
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
    pub fn draw(rng: SimRng) -> Self {
        let sync = Duration::from_millis(*rng.pick(&[2, 100, 300, 600, 1000, 1000]));
        Self {
            sync,
            shortest_sync: if rng.one_in(2) { sync } else { sync / 4 },
            round_trip: Duration::from_millis(*rng.pick(&[2, 30, 150])),
            excludes_leader: !rng.one_in(3),
            rng,
        }
    }

    /// Runs the phase, and returns what went wrong. The caller ends the faults.
    pub fn check(&self, world: &mut World, faults: &mut Faults, load: &Load) -> Result<(), String> {
        let (began, first_term) = (world.now(), highest_term(world));
        let core = self.choose_core(world);
        world.trace.note(began, format_args!("liveness of {core:?}: {self}"));
        faults.keep_outside(world, &core);
        self.slow_down(world);
        for replica in 0..world.nodes.len() {
            match (core.contains(&replica), world.restarts.contains_key(&replica)) {
                (true, true) => world.restart(replica),
                (true, false) => {}
                (false, true) => drop(world.restarts.insert(replica, began + FOREVER)),
                (false, false) => self.fail(world, faults, replica),
            }
        }
        // Lease time runs slowly while commits do.
        world.lease_delay += RECOVER_WITHIN + SERVE_FOR;
        *world.injected.entry(Kind::SlowMajority).or_default() += 1;

        let core_runs = |world: &World| core.iter().all(|replica| world.nodes[*replica].handle().is_some());
        let many_terms = |world: &World| highest_term(world) > first_term + MAX_TERMS;
        let recovered = |world: &World| {
            core_runs(world) && load.served_since() > began.max(world.now().saturating_sub(MAX_GAP / 2))
        };
        let recovers = world.step_until(RECOVER_WITHIN, |world| recovered(world) || many_terms(world));
        let end = world.now() + SERVE_FOR;
        let has_gap = |world: &World| world.now() > load.last_served() + MAX_GAP;
        let has_served = || load.served_since() > end;
        if recovers {
            world.step_until(FOREVER, |world| has_served() || has_gap(world) || many_terms(world));
        }
        let failure = if many_terms(world) {
            "keeps electing"
        } else if !recovers {
            "does not serve"
        } else if !has_served() {
            "stops serving"
        } else {
            let terms = highest_term(world).saturating_sub(first_term);
            world.trace.note(world.now(), format_args!("live in {terms} terms"));
            return Ok(());
        };
        let terms = highest_term(world).saturating_sub(first_term);
        Err(format!("the majority {core:?} {failure} with {self}; {terms} terms have passed"))
    }

    fn choose_core(&self, world: &World) -> Vec<usize> {
        let all = world.nodes.len();
        let leader = world.leader().unwrap_or(0);
        let mut others: Vec<usize> = (0..all).filter(|replica| *replica != leader).collect();
        self.rng.shuffle(&mut others);
        let leader = (!self.excludes_leader).then_some(leader);
        leader.into_iter().chain(others).take(all / 2 + 1).collect()
    }

    /// Slows every replica, also outside the core, as shared storage would.
    fn slow_down(&self, world: &World) {
        for (replica, node) in world.nodes.iter().enumerate() {
            node.speed.set(self.shortest_sync, self.sync);
            for edge in world.links.peer_edges(replica) {
                world.links.set_latency(&world.sim, edge, self.round_trip / 2);
            }
        }
    }

    /// Gives a replica outside the core one more permanent fault, or none.
    fn fail(&self, world: &mut World, faults: &mut Faults, replica: usize) {
        match self.rng.below(4) {
            0 => world.crash(replica, false, FOREVER),
            1 => faults.isolate(world, replica),
            2 => world.nodes[replica].speed.set(Duration::from_secs(10), Duration::from_secs(10)),
            _ => {}
        }
    }
}

impl std::fmt::Display for Liveness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "syncs of {:?} to {:?} and round trips of {:?}",
            self.shortest_sync, self.sync, self.round_trip
        )
    }
}

fn highest_term(world: &World) -> u64 {
    world.nodes.iter().filter_map(|node| Some(node.handle()?.inspect().term)).max().unwrap_or(0)
}
