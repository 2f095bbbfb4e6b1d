//! Derives a simulation's plan from its seed: the cluster size, the timings and the fault schedule.
//!
//! A replica has at most one disk fault and one clock fault at a time, so that each can be healed independently.
//! Network faults and crashes overlap freely. Files are damaged on only one replica, so that the cluster can recover.

use std::time::Duration;

use consensus::Timing;

use super::fault::{Fault, Kind};
use super::liveness::Liveness;
use super::rng::SimRng;

/// The cluster's configuration. Its `Debug` output is part of the trace hash.
#[derive(Debug, Clone)]
pub(crate) struct Setting {
    pub names: Vec<String>,
    /// Whether a majority forms the cluster while the other replicas have not started yet.
    pub late_founders: bool,
    pub heartbeat: Duration,
    /// Shortest and longest election timeout.
    pub election: (Duration, Duration),
    /// Minimum and maximum network latency.
    pub latency: (Duration, Duration),
    /// Minimum and maximum latency of a disk operation.
    pub disk: (Duration, Duration),
    /// Bytes of log that trigger a checkpoint.
    pub checkpoint_bytes: u64,
    pub segment_bytes: u64,
    /// Whether the replicas' capacity is made small, and the second client host floods them in the liveness phase.
    pub is_flooded: bool,
    /// The virtual time of one step.
    pub tick: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct PlannedFault {
    /// The start, relative to the beginning of the fault window.
    pub at: Duration,
    /// The duration, or the downtime of a crash. Instantaneous faults ignore it.
    pub duration: Duration,
    /// Its category in the report.
    pub kind: Kind,
    pub fault: Fault,
}

#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub setting: Setting,
    pub faults: Vec<PlannedFault>,
    /// Whether the workload also has packages, runs and jobs.
    pub with_jobs: bool,
    /// How long faults are injected.
    pub fault_window: Duration,
    /// If set, a majority must serve before the faults are healed.
    pub liveness: Option<Liveness>,
}

/// `(heartbeat, election_min, election_max)` in milliseconds. The default is listed three times to weight it.
const TIMINGS: [(u64, u64, u64); 5] =
    [(100, 500, 800), (100, 500, 800), (100, 500, 800), (30, 150, 300), (150, 800, 1500)];

const LIVENESS_ONE_IN: u64 = 6;

impl Plan {
    pub(crate) fn draw(rng: &SimRng) -> Self {
        let replicas = if rng.one_in(3) { 5 } else { 3 };
        let ms = Duration::from_millis;
        let (heartbeat, election_min, election_max) = *rng.pick(&TIMINGS);
        let latency_max = *rng.pick(&[2, 5, 20]);
        let disk_max = *rng.pick(&[1, 3, 10]);
        let setting = Setting {
            names: (1..=replicas).map(|number| format!("r{number}")).collect(),
            late_founders: rng.fork("first start").one_in(4),
            heartbeat: ms(heartbeat),
            election: (ms(election_min), ms(election_max)),
            latency: (ms(0), ms(latency_max)),
            disk: (Duration::from_micros(100), ms(disk_max)),
            checkpoint_bytes: *rng.pick(&[2 << 10, 4 << 10, 16 << 10]),
            segment_bytes: *rng.pick(&[8 << 10, 32 << 10]),
            is_flooded: false,
            tick: ms(2),
        };
        if rng.fork("mode").one_in(LIVENESS_ONE_IN) {
            return Self::draw_liveness(setting, &rng.fork("liveness"));
        }
        let fault_window = rng.millis(5_000, 14_000);
        let damage_target = rng.below(replicas) as usize; // The only replica whose files may be damaged.
        let mut faults = draw_faults(rng, Kind::RANDOM, replicas as usize, damage_target, fault_window);
        faults.extend(late_response(&rng.fork("late response"), damage_target, fault_window));
        faults.extend(slow_transfer(&rng.fork("slow transfer"), replicas, fault_window));
        faults.extend(member_change(&rng.fork("replacement"), Kind::Replace, replicas, fault_window));
        faults.extend(member_change(&rng.fork("relocation"), Kind::Relocate, replicas, fault_window));
        Self { setting, faults, with_jobs: rng.one_in(2), fault_window, liveness: None }
    }

    /// Draws a plan with a liveness phase. It uses the default Raft timings, which the availability guarantee assumes.
    fn draw_liveness(setting: Setting, rng: &SimRng) -> Self {
        let Timing { heartbeat, election_min, election_max, .. } = Timing::default();
        // Slow disks need more virtual time, so ticks are longer. Checkpoints are rarer, or a follower would fetch one
        // after another.
        let (tick, checkpoint_bytes) = (Duration::from_millis(5), 16 << 10);
        let mut setting =
            Setting { heartbeat, election: (election_min, election_max), tick, checkpoint_bytes, ..setting };
        let liveness = Liveness::draw(rng.fork("speeds"));
        if liveness.is_flooded() {
            setting.is_flooded = true;
            setting.checkpoint_bytes *= 16;
        }
        let fault_window = rng.millis(500, 4_000);
        let faults = draw_faults(rng, Liveness::FAULTS, setting.names.len(), 0, fault_window);
        Self { setting, faults, with_jobs: false, fault_window, liveness: Some(liveness) }
    }
}

/// The end of the last planned fault on each disk, on each clock, and of packet loss. Such faults must not overlap.
struct BusyUntil {
    disk: Vec<Duration>,
    clock: Vec<Duration>,
    loss: Duration,
}

fn draw_faults(
    rng: &SimRng,
    kinds: &[Kind],
    replicas: usize,
    damage_target: usize,
    fault_window: Duration,
) -> Vec<PlannedFault> {
    let mut busy_until = BusyUntil {
        disk: vec![Duration::ZERO; replicas],
        clock: vec![Duration::ZERO; replicas],
        loss: Duration::ZERO,
    };
    let mut faults = Vec::new();
    let mut at = rng.millis(0, 2000);
    while at < fault_window {
        let kind = *rng.pick(kinds);
        let duration = draw_duration(rng, kind).min(fault_window.saturating_sub(at));
        let victim = rng.below(replicas as u64) as usize;
        if let Some(fault) = kind.draw(rng, victim, damage_target)
            && busy_until.reserve(&fault, at, at + duration)
        {
            faults.push(PlannedFault { at, duration, kind, fault });
            at += rng.millis(200, 3000);
        }
    }
    faults
}

/// In half of the seeds, delays a follower's acknowledgement until that follower (`damage_target`) has lost its log.
fn late_response(rng: &SimRng, damage_target: usize, fault_window: Duration) -> Option<PlannedFault> {
    let kind = Kind::LateResponse;
    let at = rng.millis(500, fault_window.as_millis() as u64 / 2);
    let fault = kind.draw(rng, damage_target, damage_target)?;
    rng.one_in(2).then_some(PlannedFault { at, duration: Duration::ZERO, kind, fault })
}

fn member_change(rng: &SimRng, kind: Kind, replicas: u64, fault_window: Duration) -> Option<PlannedFault> {
    let at = rng.millis(0, fault_window.as_millis() as u64 / 2);
    let fault = kind.draw(rng, rng.below(replicas) as usize, 0)?;
    rng.one_in(3).then_some(PlannedFault { at, duration: Duration::ZERO, kind, fault })
}

/// In some seeds a replica is down for the first half of the faults, usually long enough to need a checkpoint, and
/// catches up over a limited link during the second half.
fn slow_transfer(rng: &SimRng, replicas: u64, fault_window: Duration) -> Vec<PlannedFault> {
    if !rng.one_in(5) {
        return Vec::new();
    }
    let victim = rng.below(replicas) as usize;
    let plan = |(kind, at): (Kind, Duration)| {
        Some(PlannedFault { at, duration: fault_window / 2, kind, fault: kind.draw(rng, victim, 0)? })
    };
    [(Kind::CrashLong, Duration::ZERO), (Kind::SlowTransfer, fault_window / 2)]
        .into_iter()
        .filter_map(plan)
        .collect()
}

fn draw_duration(rng: &SimRng, kind: Kind) -> Duration {
    match kind {
        Kind::CrashLong | Kind::PowerCutLong => rng.millis(4_000, 10_000),
        Kind::Hold => rng.millis(100, 2_000),
        _ if rng.one_in(3) => rng.millis(3_000, 8_000),
        _ => rng.millis(200, 2_500),
    }
}

impl BusyUntil {
    /// Reserves the fault's resource until `until`. Returns false if another fault still occupies it.
    fn reserve(&mut self, fault: &Fault, at: Duration, until: Duration) -> bool {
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
