//! Faults come and go: how each is done to the cluster, and undone.

use std::time::Duration;

use meta_types::AlarmKind;

use super::clock::RIGHT;
use super::fault::{Fault, Kind, Split};
use super::late_response::LateResponse;
use super::log_damage::LogDamage;
use super::node::{Process, Trouble};
use super::plan::Planned;
use super::world::World;

/// Long enough for the other replicas to elect a leader, if they wrongly can.
const MAJORITY_AWAY: Duration = Duration::from_secs(4);

/// How a fault goes away.
enum Lift {
    /// Ways open again.
    Open(Vec<(usize, usize)>),
    /// Ways open again, and of the majority that was behind them, the first loses its log and the others are killed.
    LoseMajority(Vec<(usize, usize)>, Vec<usize>),
    /// What was held comes.
    Release(Vec<(usize, usize)>),
    /// A link is as the others again.
    Quick((usize, usize)),
    /// A replica has its full bandwidth again.
    Unlimited(usize),
    /// Nothing is lost any more.
    NoLoss,
    /// A disk is well again: once it refused something, and counted that many refusals before.
    HealDisk(usize, u64),
    /// A disk is as quick as before.
    QuickDisk(usize),
    /// A clock is right again.
    RightClock(usize),
}

/// The faults of a run: what is to come, and what is on.
pub struct Faults {
    to_come: Vec<Planned>,
    on: Vec<(Duration, Planned, Lift)>,
    late_response: Option<LateResponse>,
    disk: (Duration, Duration),
    latency: Duration,
}

impl Faults {
    /// The planned faults, at times since `from`.
    pub fn new(world: &World, planned: &[Planned], setting: &super::plan::Setting) -> Self {
        let from = world.now();
        let to_come = planned.iter().map(|one| Planned { at: from + one.at, ..one.clone() });
        Self {
            to_come: to_come.collect(),
            on: Vec::new(),
            late_response: None,
            disk: setting.disk,
            latency: setting.latency.1,
        }
    }

    /// Does what is due. What cannot be done yet (there is no leader to crash) waits for its moment.
    pub fn drive(&mut self, world: &mut World) {
        let now = world.now();
        self.late_response = self.late_response.take().and_then(|fault| fault.advance(world));
        for (end, planned, lift) in std::mem::take(&mut self.on) {
            if end > now {
                self.on.push((end, planned, lift));
            } else if !took_effect(world, &lift) {
                tighten(world, &planned.fault);
                self.on.push((end, planned, lift));
            } else {
                self.lift(world, &planned, lift);
            }
        }
        let mut waiting = Vec::new();
        for planned in std::mem::take(&mut self.to_come) {
            if planned.at > now || !self.begin(world, &planned) {
                waiting.push(planned);
            }
        }
        self.to_come = waiting;
    }

    /// The planned faults that were not injected, or have had no effect yet.
    pub fn pending(&self, world: &World) -> Vec<String> {
        let to_come = self.to_come.iter().map(|planned| format!("{:?}", planned.fault));
        let on = self.on.iter().filter(|(_, planned, _)| !raised_alarm(world, &planned.fault));
        let on = on.map(|(_, planned, _)| format!("{:?}", planned.fault));
        to_come.chain(on).collect()
    }

    /// True if something is still to come or is on.
    pub fn any(&self) -> bool {
        !self.to_come.is_empty() || !self.on.is_empty() || self.late_response.is_some()
    }

    /// Lifts what affects only the replicas in `core`. All other faults stay until [`Self::end`].
    pub fn keep_outside(&mut self, world: &mut World, core: &[usize]) {
        self.to_come.clear();
        let is_inside = |(a, b): &(usize, usize)| core.contains(a) && core.contains(b);
        for (end, planned, lift) in std::mem::take(&mut self.on) {
            let (lifted, kept) = match lift {
                Lift::Open(ways) => {
                    let (inside, outside) = ways.into_iter().partition(is_inside);
                    (Lift::Open(inside), Some(Lift::Open(outside)))
                }
                Lift::Release(ways) => {
                    let (inside, outside) = ways.into_iter().partition(is_inside);
                    (Lift::Release(inside), Some(Lift::Release(outside)))
                }
                other => (other, None),
            };
            self.lift(world, &planned, lifted);
            self.on.extend(kept.map(|kept| (end, planned, kept)));
        }
    }

    /// Cuts a replica off from the others until [`Self::end`].
    pub fn isolate(&mut self, world: &mut World, replica: usize) {
        let fault = Fault::Split(Split::Single(replica));
        self.begin(
            world,
            &Planned { at: world.now(), lasts: Duration::ZERO, kind: Kind::SplitSingle, fault },
        );
    }

    /// Ends everything, for good.
    pub fn end(&mut self, world: &mut World) {
        world.nodes.iter().for_each(|node| node.speed.set(self.disk.0, self.disk.1));
        self.to_come.clear();
        self.late_response = None;
        for (_, planned, lift) in std::mem::take(&mut self.on) {
            self.lift(world, &planned, lift);
        }
        let down: Vec<usize> = world.restarts.keys().copied().collect();
        down.into_iter().for_each(|number| world.restart(number));
    }

    fn begin(&mut self, world: &mut World, planned: &Planned) -> bool {
        let Some(lift) = self.inject(world, planned) else { return false };
        world.trace.note(world.now(), format_args!("fault {:?} for {:?}", planned.fault, planned.lasts));
        match lift {
            Done::Over => *world.injected.entry(planned.kind).or_default() += 1,
            Done::Attempted => {}
            Done::Until(lift) => self.on.push((world.now() + planned.lasts, planned.clone(), lift)),
        }
        true
    }

    /// Does it; none if it cannot be done now.
    fn inject(&mut self, world: &mut World, planned: &Planned) -> Option<Done> {
        let until = |lift| Some(Done::Until(lift));
        match planned.fault {
            Fault::Crash { .. }
            | Fault::PowerCutAll
            | Fault::DamagedCheckpoint { .. }
            | Fault::DamagedTable { .. } => crash(world, &planned.fault, planned.lasts).then_some(Done::Over),
            Fault::DamagedLog { replica, damage } => {
                world.damage_log(replica, damage, planned.lasts).then_some(Done::Over)
            }
            Fault::LostMajority { replica } => {
                let (leader, all) = (world.leader()?, world.nodes.len());
                let others = (0..all).map(|turn| (leader + turn) % all).filter(|other| *other != replica);
                let majority: Vec<usize> = [replica].into_iter().chain(others).take(all / 2 + 1).collect();
                let rest = (0..all).filter(|other| !majority.contains(other));
                let ways = rest.flat_map(|a| majority.iter().flat_map(move |b| [(a, *b), (*b, a)]));
                let ways: Vec<_> = ways.collect();
                world.links.block(&mut world.sim, &ways, true);
                until(Lift::LoseMajority(ways, majority))
            }
            Fault::LateResponse { replica, to_probe } => {
                self.late_response = LateResponse::start(world, replica, to_probe);
                Some(Done::Attempted)
            }
            Fault::LeaderMove { to } => {
                let leader = world.leader()?;
                let to = if to == leader { (to + 1) % world.nodes.len() } else { to };
                let to = world.nodes[to].handle()?.inspect().member_id;
                world.nodes[leader].move_leader(to);
                Some(Done::Over)
            }
            Fault::Replace { replica } => world.replace(replica).then_some(Done::Over),
            Fault::Relocate { replica } => world.relocate(replica).then_some(Done::Over),
            Fault::PowerCutSoon { replica, operations } => {
                self.trouble(world, replica, Trouble::PowerOff { after: operations })
            }
            Fault::FailingSync { replica } => self.trouble(world, replica, Trouble::FailingSync),
            Fault::FullDisk { replica, room } => self.trouble(world, replica, Trouble::Full { room }),
            Fault::SlowDisk { replica, max_ms } => {
                let max = Duration::from_millis(max_ms);
                world.nodes[replica].speed.set(max / 4, max);
                // Three entries wait for the disk in turn: the stamp that makes a lease due, an earlier expiry that
                // is still in flight, and the lease's own.
                world.lease_delay += 3 * max;
                until(Lift::QuickDisk(replica))
            }
            Fault::Split(ref split) => {
                let leader = world.leader();
                if *split == Split::Leader && leader.is_none() {
                    return None;
                }
                let ways = world.links.ways(split, leader);
                world.links.block(&mut world.sim, &ways, true);
                until(Lift::Open(ways))
            }
            Fault::Hold { replica } => {
                let ways = world.links.all_of(replica);
                world.links.hold(&mut world.sim, &ways, true);
                until(Lift::Release(ways))
            }
            Fault::Latency { from, to, ms } => {
                let way = (from, (from + to) % world.nodes.len());
                world.links.slow(&world.sim, way, Duration::from_millis(ms));
                until(Lift::Quick(way))
            }
            Fault::SlowTransfer { replica, limit } => {
                world.nodes[replica].net.set(Some(limit));
                until(Lift::Unlimited(replica))
            }
            Fault::Loss { one_in } => {
                world.links.lose(&mut world.sim, Some(one_in));
                until(Lift::NoLoss)
            }
            Fault::Clock { replica, per_mille } => {
                world.nodes[replica].clock.set_pace(world.now(), per_mille);
                world.lease_delay += planned.lasts * RIGHT.saturating_sub(per_mille) / RIGHT;
                until(Lift::RightClock(replica))
            }
        }
    }

    /// A disk has one fault at a time. An earlier one that has had no effect yet delays this one.
    fn trouble(&mut self, world: &mut World, replica: usize, trouble: Trouble) -> Option<Done> {
        let same_disk = |lift: &Lift| matches!(lift, Lift::HealDisk(other, _) if *other == replica);
        if let Some(at) = self.on.iter().position(|(_, _, lift)| same_disk(lift)) {
            if !raised_alarm(world, &self.on[at].1.fault) {
                return None;
            }
            let (_, planned, lift) = self.on.remove(at);
            self.lift(world, &planned, lift);
        }
        let before = world.nodes[replica].refusals();
        world.nodes[replica].set_trouble(trouble);
        Some(Done::Until(Lift::HealDisk(replica, before)))
    }

    fn lift(&self, world: &mut World, planned: &Planned, lift: Lift) {
        world.trace.note(world.now(), format_args!("lifted {:?}", planned.fault));
        *world.injected.entry(planned.kind).or_default() += 1;
        match lift {
            Lift::Open(ways) => world.links.block(&mut world.sim, &ways, false),
            Lift::LoseMajority(ways, majority) => {
                world.links.block(&mut world.sim, &ways, false);
                if world.damage_log(majority[0], LogDamage::Stale, Duration::ZERO) {
                    for other in &majority[1..] {
                        crash(
                            world,
                            &Fault::Crash { replica: Some(*other), power_cut: false },
                            MAJORITY_AWAY,
                        );
                    }
                }
            }
            Lift::Release(ways) => world.links.hold(&mut world.sim, &ways, false),
            Lift::Quick(way) => world.links.slow(&world.sim, way, self.latency),
            Lift::Unlimited(replica) => world.nodes[replica].net.set(None),
            Lift::NoLoss => world.links.lose(&mut world.sim, None),
            Lift::HealDisk(replica, _) => world.nodes[replica].set_trouble(Trouble::None),
            Lift::QuickDisk(replica) => world.nodes[replica].speed.set(self.disk.0, self.disk.1),
            Lift::RightClock(replica) => world.nodes[replica].clock.set_pace(world.now(), RIGHT),
        }
    }
}

/// What an injection leaves to do.
enum Done {
    Over,
    /// The fault counts itself if it takes effect.
    Attempted,
    Until(Lift),
}

/// A full disk that raised the alarm has had its effect, even if no write failed.
fn raised_alarm(world: &World, fault: &Fault) -> bool {
    let Fault::FullDisk { replica, .. } = *fault else { return false };
    let Some(handle) = world.nodes[replica].handle() else { return false };
    let (member, core) = (handle.inspect().member_id, handle.core());
    let core = core.read();
    core.alarms().iter().any(|alarm| alarm.member == member && alarm.kind == AlarmKind::DiskFull)
}

/// A disk is healed only after its trouble was felt.
fn took_effect(world: &World, lift: &Lift) -> bool {
    match lift {
        Lift::HealDisk(replica, before) => world.nodes[*replica].refusals() > *before,
        _ => true,
    }
}

/// A disk that was to be full, and of which more was freed than written since: now it is full.
fn tighten(world: &World, fault: &Fault) {
    if let Fault::FullDisk { replica, .. } = *fault {
        world.nodes[replica].set_trouble(Trouble::Full { room: 0 });
    }
}

fn is_up(world: &World, number: usize) -> bool {
    matches!(world.nodes[number].process(), Process::Starting | Process::Running)
}

fn crash(world: &mut World, fault: &Fault, down: Duration) -> bool {
    match *fault {
        Fault::Crash { replica, power_cut } => {
            let Some(number) = replica.or_else(|| world.leader()) else { return false };
            let up = is_up(world, number);
            if up {
                world.crash(number, power_cut, down);
            }
            up
        }
        Fault::PowerCutAll => {
            if !(0..world.nodes.len()).any(|number| is_up(world, number)) {
                return false;
            }
            for number in 0..world.nodes.len() {
                // Machines come back one by one.
                let after = world.chance.millis(0, 1000);
                world.crash(number, true, down + after);
            }
            true
        }
        Fault::DamagedCheckpoint { replica, newest, lost } => {
            if !is_up(world, replica) || !world.nodes[replica].has_checkpoint() {
                return false;
            }
            world.crash(replica, true, down);
            world.nodes[replica].damage_checkpoint(newest, lost)
        }
        Fault::DamagedTable { replica, values, lost, power_cut } => {
            if !is_up(world, replica) || world.nodes[replica].tables(values).is_empty() {
                return false;
            }
            if power_cut {
                world.crash(replica, true, down);
            }
            world.nodes[replica].damage_table(values, lost)
        }
        _ => false,
    }
}
