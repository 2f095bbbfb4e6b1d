//! What a seed decides before it runs: the cluster, its timings, and which faults come when.
//!
//! Faults that touch the same thing do not overlap (one disk fault a replica, one pace of its clock), so that each
//! can be lifted by itself; network faults and crashes overlap as they come. Damage is limited to what can be
//! recovered: checkpoints are damaged on one replica of a seed only.

use std::time::Duration;

use meta_raft::Timing;

use super::chance::Chance;
use super::fault::{Fault, Kind};
use super::liveness::Liveness;

/// The cluster of a seed.
#[derive(Debug, Clone)]
pub struct Setting {
    /// Names of the replicas.
    pub names: Vec<String>,
    /// Whether a minority is absent at the first start.
    pub late_founders: bool,
    /// Between two heartbeats.
    pub heartbeat: Duration,
    /// Shortest and longest election timeout.
    pub election: (Duration, Duration),
    /// What a message takes.
    pub latency: (Duration, Duration),
    /// What a disk operation takes.
    pub disk: (Duration, Duration),
    /// Log after which a checkpoint is due.
    pub checkpoint_bytes: u64,
    /// For how many starts each replica writes full checkpoints, as before an upgrade.
    pub boots_with_full_checkpoints: u64,
    /// Size of a segment.
    pub segment_bytes: u64,
    /// The step of the simulation.
    pub tick: Duration,
}

/// A fault at its time.
#[derive(Debug, Clone)]
pub struct Planned {
    /// When, since faults began.
    pub at: Duration,
    /// How long; ignored by what takes no time.
    pub lasts: Duration,
    /// What it counts as.
    pub kind: Kind,
    /// What.
    pub fault: Fault,
}

/// Everything a seed decides.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The cluster.
    pub setting: Setting,
    /// The faults, by time.
    pub faults: Vec<Planned>,
    /// Whether packages, runs and jobs are there too.
    pub domain: bool,
    /// How long faults come.
    pub safety: Duration,
    /// If set, the faults do not end then: a majority must serve first.
    pub liveness: Option<Liveness>,
}

/// Heartbeat, election, in milliseconds: the default three times, quicker ones, slow ones.
const TIMINGS: [(u64, u64, u64); 5] =
    [(100, 500, 800), (100, 500, 800), (100, 500, 800), (30, 150, 300), (150, 800, 1500)];

/// One seed in this many checks liveness.
const LIVENESS_SHARE: u64 = 6;

impl Plan {
    /// The plan of a seed.
    pub fn of(chance: &Chance) -> Self {
        let replicas = if chance.one_in(3) { 5 } else { 3 };
        let ms = Duration::from_millis;
        let (heartbeat, election_min, election_max) = *chance.pick(&TIMINGS);
        let latency_max = *chance.pick(&[2, 5, 20]);
        let disk_max = *chance.pick(&[1, 3, 10]);
        let mut setting = Setting {
            names: (1..=replicas).map(|number| format!("r{number}")).collect(),
            late_founders: chance.fork("first start").one_in(4),
            heartbeat: ms(heartbeat),
            election: (ms(election_min), ms(election_max)),
            latency: (ms(0), ms(latency_max)),
            disk: (Duration::from_micros(100), ms(disk_max)),
            checkpoint_bytes: *chance.pick(&[2 << 10, 4 << 10, 16 << 10]),
            boots_with_full_checkpoints: u64::from(chance.fork("format").one_in(8)),
            segment_bytes: *chance.pick(&[8 << 10, 32 << 10]),
            tick: ms(2),
        };
        if chance.fork("mode").one_in(LIVENESS_SHARE) {
            return Self::of_liveness(setting, &chance.fork("liveness"));
        }
        let safety = chance.millis(5_000, 14_000);
        let unlucky = chance.below(replicas) as usize;
        let mut faults = faults(chance, Kind::ALL, replicas as usize, unlucky, safety);
        faults.extend(late_response(&chance.fork("late response"), unlucky, safety));
        faults.extend(slow_transfer(&chance.fork("slow transfer"), replicas, safety));
        faults.extend(member_change(&chance.fork("replacement"), Kind::Replace, replicas, safety));
        faults.extend(member_change(&chance.fork("relocation"), Kind::Relocate, replicas, safety));
        // A replica that writes full checkpoints and never restarts would have no table to damage.
        if faults.iter().any(|planned| planned.kind == Kind::DamagedTable) {
            setting.boots_with_full_checkpoints = 0;
        }
        Self { setting, faults, domain: chance.one_in(2), safety, liveness: None }
    }

    /// P11 is a promise about the default timings.
    fn of_liveness(setting: Setting, chance: &Chance) -> Self {
        let Timing { heartbeat, election_min, election_max, .. } = Timing::default();
        // Slow disks need more virtual time. With the smallest checkpoints, a follower would fetch one after another.
        let (tick, checkpoint_bytes) = (Duration::from_millis(5), 16 << 10);
        let setting =
            Setting { heartbeat, election: (election_min, election_max), tick, checkpoint_bytes, ..setting };
        let safety = chance.millis(500, 4_000);
        let faults = faults(chance, Liveness::FAULTS, setting.names.len(), 0, safety);
        Self { setting, faults, domain: false, safety, liveness: Some(Liveness::draw(chance.fork("speeds"))) }
    }
}

/// Until when each thing is under a fault.
struct Busy {
    disk: Vec<Duration>,
    clock: Vec<Duration>,
    loss: Duration,
}

fn faults(
    chance: &Chance,
    kinds: &[Kind],
    replicas: usize,
    unlucky: usize,
    safety: Duration,
) -> Vec<Planned> {
    let mut busy = Busy {
        disk: vec![Duration::ZERO; replicas],
        clock: vec![Duration::ZERO; replicas],
        loss: Duration::ZERO,
    };
    let mut faults = Vec::new();
    let mut at = chance.millis(0, 2000);
    while at < safety {
        let kind = *chance.pick(kinds);
        let lasts = length(chance, kind).min(safety.saturating_sub(at));
        let victim = chance.below(replicas as u64) as usize;
        if let Some(fault) = kind.fault(chance, victim, unlucky)
            && busy.admit(&fault, at, at + lasts)
        {
            faults.push(Planned { at, lasts, kind, fault });
            at += chance.millis(200, 3000);
        }
    }
    faults
}

/// Plans a late response in half of the seeds. It is tried once, and counted only if it was delivered.
fn late_response(chance: &Chance, unlucky: usize, safety: Duration) -> Option<Planned> {
    let kind = Kind::LateResponse;
    let at = chance.millis(500, safety.as_millis() as u64 / 2);
    let fault = kind.fault(chance, unlucky, unlucky)?;
    chance.one_in(2).then_some(Planned { at, lasts: Duration::ZERO, kind, fault })
}

/// Plans a membership change of this kind in a third of the seeds.
fn member_change(chance: &Chance, kind: Kind, replicas: u64, safety: Duration) -> Option<Planned> {
    let at = chance.millis(0, safety.as_millis() as u64 / 2);
    let fault = kind.fault(chance, chance.below(replicas) as usize, 0)?;
    chance.one_in(3).then_some(Planned { at, lasts: Duration::ZERO, kind, fault })
}

/// In some seeds a replica is down for the first half of the faults, usually long enough to need a checkpoint, and
/// catches up over a limited link during the second half.
fn slow_transfer(chance: &Chance, replicas: u64, safety: Duration) -> Vec<Planned> {
    if !chance.one_in(5) {
        return Vec::new();
    }
    let victim = chance.below(replicas) as usize;
    let plan = |(kind, at): (Kind, Duration)| {
        Some(Planned { at, lasts: safety / 2, kind, fault: kind.fault(chance, victim, 0)? })
    };
    [(Kind::CrashLong, Duration::ZERO), (Kind::SlowTransfer, safety / 2)]
        .into_iter()
        .filter_map(plan)
        .collect()
}

fn length(chance: &Chance, kind: Kind) -> Duration {
    match kind {
        Kind::CrashLong | Kind::PowerCutLong => chance.millis(4_000, 10_000),
        Kind::Hold => chance.millis(100, 2_000),
        _ if chance.one_in(3) => chance.millis(3_000, 8_000),
        _ => chance.millis(200, 2_500),
    }
}

impl Busy {
    /// True, and noted, unless another fault has hold of the same thing.
    fn admit(&mut self, fault: &Fault, at: Duration, until: Duration) -> bool {
        let end = match fault {
            Fault::FailingSync { replica }
            | Fault::FullDisk { replica, .. }
            | Fault::SlowDisk { replica, .. }
            | Fault::PowerCutSoon { replica, .. } => &mut self.disk[*replica],
            Fault::Clock { replica, .. } => &mut self.clock[*replica],
            Fault::Loss { .. } => &mut self.loss,
            _ => return true,
        };
        if at < *end {
            return false;
        }
        *end = until;
        true
    }
}
