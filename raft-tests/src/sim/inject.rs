//! Injects the planned faults when they are due, and heals them when they end (Jepsen's nemesis). `World` is the
//! simulated cluster, and `world.nodes` are its replicas' machines. `world.lease_slack` is how late a lease may expire.

use std::time::Duration;

use kv_types::AlarmKind;

use super::clock::NOMINAL_RATE;
use super::fault::{Fault, Kind, Split};
use super::late_response::LateResponse;
use super::log_damage::LogDamage;
use super::node::{DiskFault, Process};
use super::plan::PlannedFault;
use super::world::World;

/// How long `LostMajority` keeps replicas down. It gives the others time to wrongly elect a leader that lacks writes.
const MAJORITY_DOWNTIME: Duration = Duration::from_secs(4);

/// The action that ends a fault. A `usize` is a replica's index, and a pair is one direction of a link: `(from, to)`.
enum Heal {
    Unblock(Vec<(usize, usize)>),
    /// The second half of `LostMajority`, with the blocked links and the majority. Unblocks the links, removes the latest
    /// writes from the log of the majority's first replica, and kills the rest of the majority.
    LoseMajority(Vec<(usize, usize)>, Vec<usize>),
    /// Delivers the held messages.
    Release(Vec<(usize, usize)>),
    ResetLatency((usize, usize)),
    ResetBandwidth(usize),
    StopPacketLoss,
    /// `(replica, errors_before)`: ends a disk fault, but only once the disk's error count has exceeded `errors_before`.
    ResetDisk(usize, u64),
    ResetDiskLatency(usize),
    ResetClock(usize),
}

pub(crate) struct Faults {
    scheduled: Vec<PlannedFault>,
    /// For each active fault: its end time, its plan, and the action that ends it.
    active: Vec<(Duration, PlannedFault, Heal)>,
    late_response: Option<LateResponse>,
    /// The minimum and maximum disk latency without faults.
    base_disk_latency: (Duration, Duration),
    base_latency: Duration,
}

impl Faults {
    /// Schedules the planned faults relative to the current time.
    pub(crate) fn new(world: &World, planned: &[PlannedFault], setting: &super::plan::Setting) -> Self {
        let start = world.now();
        let scheduled =
            planned.iter().map(|planned| PlannedFault { at: start + planned.at, ..planned.clone() });
        Self {
            scheduled: scheduled.collect(),
            active: Vec::new(),
            late_response: None,
            base_disk_latency: setting.disk,
            base_latency: setting.latency.1, // The maximum network latency without faults.
        }
    }

    /// Heals and injects the faults that are due. A fault whose precondition fails, such as a leader crash without a
    /// leader, is retried at the next step.
    pub(crate) fn advance(&mut self, world: &mut World) {
        let now = world.now();
        self.late_response = self.late_response.take().and_then(|fault| fault.advance(world));
        for (end, planned, heal) in std::mem::take(&mut self.active) {
            if end > now {
                self.active.push((end, planned, heal));
            } else if !took_effect(world, &heal) {
                fill_disk(world, &planned.fault); // Keep a disk fault active until it has caused an I/O error.
                self.active.push((end, planned, heal));
            } else {
                self.heal(world, &planned, heal);
            }
        }
        let mut waiting = Vec::new();
        for planned in std::mem::take(&mut self.scheduled) {
            if planned.at > now || !self.begin(world, &planned) {
                waiting.push(planned);
            }
        }
        self.scheduled = waiting;
    }

    /// The planned faults that were not injected, or have had no effect yet.
    pub(crate) fn not_injected(&self, world: &World) -> Vec<String> {
        let scheduled = self.scheduled.iter().map(|planned| format!("{:?}", planned.fault));
        let active = self.active.iter().filter(|(_, planned, _)| !raised_alarm(world, &planned.fault));
        let active = active.map(|(_, planned, _)| format!("{:?}", planned.fault));
        scheduled.chain(active).collect()
    }

    pub(crate) fn has_remaining(&self) -> bool {
        !self.scheduled.is_empty() || !self.active.is_empty() || self.late_response.is_some()
    }

    /// Heals all active faults, except partitions and holds that involve a replica outside `majority`. Those stay until
    /// [`Self::heal_all`].
    pub(crate) fn heal_within(&mut self, world: &mut World, majority: &[usize]) {
        self.scheduled.clear();
        let is_inside = |(a, b): &(usize, usize)| majority.contains(a) && majority.contains(b);
        for (end, planned, heal) in std::mem::take(&mut self.active) {
            let (healed, kept) = match heal {
                Heal::Unblock(edges) => {
                    let (inside, outside) = edges.into_iter().partition(is_inside);
                    (Heal::Unblock(inside), Some(Heal::Unblock(outside)))
                }
                Heal::Release(edges) => {
                    let (inside, outside) = edges.into_iter().partition(is_inside);
                    (Heal::Release(inside), Some(Heal::Release(outside)))
                }
                other => (other, None),
            };
            self.heal(world, &planned, healed);
            self.active.extend(kept.map(|kept| (end, planned, kept)));
        }
    }

    /// Cuts a replica off from the others until [`Self::heal_all`].
    pub(crate) fn isolate(&mut self, world: &mut World, replica: usize) {
        let fault = Fault::Split(Split::Single(replica));
        let planned =
            PlannedFault { at: world.now(), duration: Duration::ZERO, kind: Kind::SplitSingle, fault };
        self.begin(world, &planned);
    }

    /// Cancels the scheduled faults, heals the active ones, and restarts every crashed replica.
    pub(crate) fn heal_all(&mut self, world: &mut World) {
        world.nodes.iter().for_each(|node| node.disk_latency.set(self.base_disk_latency));
        self.scheduled.clear();
        self.late_response = None;
        for (_, planned, heal) in std::mem::take(&mut self.active) {
            self.heal(world, &planned, heal);
        }
        let crashed: Vec<usize> = world.restart_at.keys().copied().collect();
        crashed.into_iter().for_each(|replica| world.restart(replica));
    }

    fn begin(&mut self, world: &mut World, planned: &PlannedFault) -> bool {
        let Some(injected) = self.inject(world, planned) else { return false };
        world.trace.record(world.now(), format_args!("fault {:?} for {:?}", planned.fault, planned.duration));
        match injected {
            Injected::Complete => *world.fault_counts.entry(planned.kind).or_default() += 1,
            Injected::Attempted => {}
            Injected::Until(heal) => {
                self.active.push((world.now() + planned.duration, planned.clone(), heal))
            }
        }
        true
    }

    /// Returns `None` if the fault cannot be injected now.
    fn inject(&mut self, world: &mut World, planned: &PlannedFault) -> Option<Injected> {
        let until = |heal| Some(Injected::Until(heal));
        match planned.fault {
            Fault::Crash { .. }
            | Fault::PowerCutAll
            | Fault::DamagedCheckpoint { .. }
            | Fault::DamagedTable { .. } => {
                crash(world, &planned.fault, planned.duration).then_some(Injected::Complete)
            }
            Fault::DamagedLog { replica, damage } => {
                world.damage_log(replica, damage, planned.duration).then_some(Injected::Complete)
            }
            Fault::LostMajority { replica } => {
                // Cut off a bare majority that includes the leader and `replica`, so that only it gets the next writes.
                let (leader, size) = (world.leader()?, world.nodes.len());
                let others =
                    (0..size).map(|offset| (leader + offset) % size).filter(|other| *other != replica);
                let majority: Vec<usize> = [replica].into_iter().chain(others).take(size / 2 + 1).collect();
                let minority = (0..size).filter(|other| !majority.contains(other));
                let edges = minority.flat_map(|a| majority.iter().flat_map(move |b| [(a, *b), (*b, a)]));
                let edges: Vec<_> = edges.collect();
                world.links.block(&mut world.sim, &edges);
                until(Heal::LoseMajority(edges, majority))
            }
            Fault::LateResponse { replica, to_probe } => {
                // Delays a follower's acknowledgement until the follower has lost its log. `advance` runs the later steps.
                self.late_response = LateResponse::start(world, replica, to_probe);
                Some(Injected::Attempted)
            }
            Fault::LeaderMove { to } => {
                let leader = world.leader()?;
                let to = if to == leader { (to + 1) % world.nodes.len() } else { to };
                let to = world.nodes[to].handle()?.inspect().member_id;
                world.nodes[leader].move_leader(to);
                Some(Injected::Complete)
            }
            Fault::Replace { replica } => world.replace(replica).then_some(Injected::Complete),
            Fault::Relocate { replica } => world.relocate(replica).then_some(Injected::Complete),
            Fault::PowerCutSoon { replica, operations } => {
                self.inject_disk_fault(world, replica, DiskFault::PowerOff { after_writes: operations })
            }
            Fault::FailingSync { replica } => self.inject_disk_fault(world, replica, DiskFault::FailingSync),
            Fault::FullDisk { replica, room } => {
                self.inject_disk_fault(world, replica, DiskFault::Full { free_bytes: room })
            }
            Fault::SlowDisk { replica, max_ms } => {
                let max = Duration::from_millis(max_ms);
                world.nodes[replica].disk_latency.set((max / 4, max));
                // A slow disk can delay a lease's expiry by three log writes: the entry that advances the lease clock,
                // an earlier expiry that is still in flight, and this lease's expiry.
                world.lease_slack += 3 * max;
                until(Heal::ResetDiskLatency(replica))
            }
            Fault::Split(ref split) => {
                let leader = world.leader();
                if *split == Split::Leader && leader.is_none() {
                    return None;
                }
                let edges = world.links.edges_cut_by(split, leader);
                world.links.block(&mut world.sim, &edges);
                until(Heal::Unblock(edges))
            }
            Fault::Hold { replica } => {
                let edges = world.links.peer_edges(replica);
                world.links.hold(&mut world.sim, &edges);
                until(Heal::Release(edges))
            }
            Fault::Latency { from, to: offset, ms } => {
                let edge = (from, (from + offset) % world.nodes.len());
                world.links.set_max_latency(&world.sim, edge, Duration::from_millis(ms));
                until(Heal::ResetLatency(edge))
            }
            Fault::SlowTransfer { replica, limit } => {
                world.nodes[replica].net.set_limit(Some(limit));
                until(Heal::ResetBandwidth(replica))
            }
            Fault::Loss { one_in } => {
                world.links.set_loss(&mut world.sim, Some(one_in));
                until(Heal::StopPacketLoss)
            }
            Fault::Clock { replica, per_mille } => {
                world.nodes[replica].clock.set_rate(world.now(), per_mille);
                world.lease_slack += planned.duration * NOMINAL_RATE.saturating_sub(per_mille) / NOMINAL_RATE;
                until(Heal::ResetClock(replica))
            }
        }
    }

    /// A disk has one fault at a time, so returns `None` while another is active, unless that one has raised its alarm.
    fn inject_disk_fault(&mut self, world: &mut World, replica: usize, fault: DiskFault) -> Option<Injected> {
        let same_disk = |heal: &Heal| matches!(heal, Heal::ResetDisk(other, _) if *other == replica);
        if let Some(index) = self.active.iter().position(|(_, _, heal)| same_disk(heal)) {
            if !raised_alarm(world, &self.active[index].1.fault) {
                return None;
            }
            let (_, planned, heal) = self.active.remove(index);
            self.heal(world, &planned, heal);
        }
        let errors_before = world.nodes[replica].disk_errors();
        world.nodes[replica].set_disk_fault(fault);
        Some(Injected::Until(Heal::ResetDisk(replica, errors_before)))
    }

    fn heal(&self, world: &mut World, planned: &PlannedFault, heal: Heal) {
        world.trace.record(world.now(), format_args!("lifted {:?}", planned.fault));
        *world.fault_counts.entry(planned.kind).or_default() += 1;
        match heal {
            Heal::Unblock(edges) => world.links.unblock(&mut world.sim, &edges),
            Heal::LoseMajority(edges, majority) => {
                world.links.unblock(&mut world.sim, &edges);
                if world.damage_log(majority[0], LogDamage::Stale, Duration::ZERO) {
                    for other in &majority[1..] {
                        let kill = Fault::Crash { replica: Some(*other), power_cut: false };
                        crash(world, &kill, MAJORITY_DOWNTIME);
                    }
                }
            }
            Heal::Release(edges) => world.links.release(&mut world.sim, &edges),
            Heal::ResetLatency(edge) => world.links.set_max_latency(&world.sim, edge, self.base_latency),
            Heal::ResetBandwidth(replica) => world.nodes[replica].net.set_limit(None),
            Heal::StopPacketLoss => world.links.set_loss(&mut world.sim, None),
            Heal::ResetDisk(replica, _) => world.nodes[replica].set_disk_fault(DiskFault::None),
            Heal::ResetDiskLatency(replica) => world.nodes[replica].disk_latency.set(self.base_disk_latency),
            Heal::ResetClock(replica) => world.nodes[replica].clock.set_rate(world.now(), NOMINAL_RATE),
        }
    }
}

enum Injected {
    Complete,
    /// The fault may have no effect. `LateResponse` updates the fault counts itself if it succeeds.
    Attempted,
    Until(Heal),
}

/// True if `fault` is a full disk that raised the `DiskFull` alarm. That is an effect, even if no write failed.
fn raised_alarm(world: &World, fault: &Fault) -> bool {
    let Fault::FullDisk { replica, .. } = *fault else { return false };
    let Some(handle) = world.nodes[replica].handle() else { return false };
    let (member, core) = (handle.inspect().member_id, handle.core());
    let core = core.read();
    core.alarms().iter().any(|alarm| alarm.member == member && alarm.kind == AlarmKind::DiskFull)
}

fn took_effect(world: &World, heal: &Heal) -> bool {
    match heal {
        Heal::ResetDisk(replica, errors_before) => world.nodes[*replica].disk_errors() > *errors_before,
        _ => true,
    }
}

/// Makes a `FullDisk` fault take effect by removing all free space, because log purges can outpace the writes.
fn fill_disk(world: &World, fault: &Fault) {
    if let Fault::FullDisk { replica, .. } = *fault {
        world.nodes[replica].set_disk_fault(DiskFault::Full { free_bytes: 0 });
    }
}

fn is_up(world: &World, replica: usize) -> bool {
    matches!(world.nodes[replica].process(), Process::Starting | Process::Running)
}

/// Injects a crash, or damage to a checkpoint or a table. Returns false if that is not possible now.
fn crash(world: &mut World, fault: &Fault, downtime: Duration) -> bool {
    match *fault {
        Fault::Crash { replica, power_cut } => {
            let Some(replica) = replica.or_else(|| world.leader()) else { return false };
            let up = is_up(world, replica);
            if up {
                world.crash(replica, power_cut, downtime);
            }
            up
        }
        Fault::PowerCutAll => {
            if !(0..world.nodes.len()).any(|replica| is_up(world, replica)) {
                return false;
            }
            for replica in 0..world.nodes.len() {
                let stagger = world.rng.millis(0, 1000); // Machines come back one by one.
                world.crash(replica, true, downtime + stagger);
            }
            true
        }
        Fault::DamagedCheckpoint { replica, newest, lost } => {
            if !is_up(world, replica) || !world.nodes[replica].has_checkpoint() {
                return false;
            }
            world.crash(replica, true, downtime);
            world.nodes[replica].damage_checkpoint(newest, lost)
        }
        Fault::DamagedTable { replica, values, lost, power_cut } => {
            if !is_up(world, replica) || world.nodes[replica].tables(values).is_empty() {
                return false;
            }
            if power_cut {
                world.crash(replica, true, downtime);
            }
            world.nodes[replica].damage_table(values, lost)
        }
        _ => false,
    }
}
