//! Defines the faults that the simulator injects, and draws their parameters. The `Debug` output of these types is part
//! of the trace hash, by which two runs of a seed are compared.

use super::bandwidth::Limit;
use super::clock::NOMINAL_RATE;
use super::log_damage::LogDamage;
use super::rng::SimRng;

/// The categories under which the report counts faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    /// A minority of the replicas is absent when the cluster first forms.
    LateFounder,
    /// A process is killed, and usually restarts soon.
    CrashShort,
    /// A process stays down long enough for its peers to purge the entries that it needs.
    CrashLong,
    /// A machine loses power, and with it unsynced writes.
    PowerCutShort,
    PowerCutLong,
    /// Power fails in the middle of one of the next writes.
    PowerCutInWrite,
    PowerCutAll,
    CrashLeader,
    /// One fsync fails, and so does every later one.
    FailingSync,
    FullDisk,
    SlowDisk,
    /// A partition into a majority and a minority.
    SplitHalves,
    SplitSingle,
    /// A partition with the leader in the minority.
    SplitLeader,
    /// One link drops messages in one direction.
    SplitOneWay,
    /// A partition in which one replica still reaches both sides.
    SplitBridge,
    /// Each replica reaches a different majority (Jepsen's majorities ring).
    SplitRing,
    /// Clients do not reach a replica.
    SplitClients,
    /// A replica's peer messages are held, and then delivered all at once.
    Hold,
    Latency,
    /// A replica that was down catches up over connections that have little bandwidth and break.
    SlowTransfer,
    /// Packet loss. Each lost segment breaks its connection.
    Loss,
    /// A clock runs slow, stops, or runs slightly fast.
    Clock,
    LeaderMove,
    /// A checkpoint is corrupted or deleted during a power cut.
    DamagedCheckpoint,
    /// A table (a data file that checkpoints share) is damaged or lost, while its replica runs or during a power cut.
    DamagedTable,
    /// A file of the log is cut short, lost, corrupt or stale.
    DamagedLog,
    /// A bare majority acknowledges writes. Then one of its replicas loses those writes, and the others are killed.
    LostMajority,
    /// A follower's acknowledgement arrives after the leader has detected the loss of that follower's log.
    LateResponse,
    /// A replica is removed, and an empty one takes its place.
    Replace,
    /// A replica moves to another peer address.
    Relocate,
    /// Only a majority works, and its disks and links may be slow.
    SlowMajority,
    /// Clients send more writes than a slow majority can commit.
    Flood,
}

/// A fault with its target and parameters. Replicas are given by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Kills a replica, or the leader if `replica` is `None`. A power cut also loses unsynced writes.
    Crash { replica: Option<usize>, power_cut: bool },
    /// Power fails during a write, after this many write operations.
    PowerCutSoon { replica: usize, operations: u64 },
    /// Every machine loses power.
    PowerCutAll,
    /// Syncs fail from the next one on.
    FailingSync { replica: usize },
    /// The disk is full after `room` more bytes are written.
    FullDisk { replica: usize, room: u64 },
    /// Each disk operation takes up to `max_ms`.
    SlowDisk { replica: usize, max_ms: u64 },
    /// A network partition.
    Split(Split),
    /// Holds all messages between a replica and its peers.
    Hold { replica: usize },
    /// Messages take up to `ms` between replicas `from` and `from + to`, modulo the cluster size: `to` is an offset.
    Latency { from: usize, to: usize, ms: u64 },
    /// Little bandwidth into a replica, and connections that break midway.
    SlowTransfer { replica: usize, limit: Limit },
    /// Drops each message between replicas with probability 1/`one_in`.
    Loss { one_in: u64 },
    /// A clock runs at `per_mille` / 1000 of its nominal rate.
    Clock { replica: usize, per_mille: u32 },
    /// Transfers the leadership to `to`, or to the next replica if `to` is the leader.
    LeaderMove { to: usize },
    /// Replaces a replica by a new member with an empty disk.
    Replace { replica: usize },
    /// A replica moves to another peer address.
    Relocate { replica: usize },
    /// Cuts the power, and corrupts the newest or the previous checkpoint, or deletes it if `lost`.
    DamagedCheckpoint { replica: usize, newest: bool, lost: bool },
    /// A process is killed, and its log is damaged.
    DamagedLog { replica: usize, damage: LogDamage },
    /// A bare majority acknowledges writes. Then `replica` loses those writes, and the rest of that majority is killed.
    LostMajority { replica: usize },
    /// A follower loses its log while its response to an append is in flight. If `to_probe`, the response is to a probe:
    /// an append with which the leader searches for the end of the follower's log.
    LateResponse { replica: usize, to_probe: bool },
    /// Corrupts a table, or deletes it if `lost`. `values` selects a table of large values instead of one of keys.
    DamagedTable { replica: usize, values: bool, lost: bool, power_cut: bool },
}

/// The shape of a network partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Split {
    /// Separates a minority from the majority. `turn` rotates the replicas to choose the minority.
    Halves { turn: usize },
    /// Isolates one replica.
    Single(usize),
    /// Separates the largest minority that contains the leader from the majority.
    Leader,
    /// `OneWay(from, offset)` blocks messages from replica `from` to replica `from + offset`, modulo the cluster size.
    OneWay(usize, usize),
    /// Separates two groups, which both still reach this replica.
    Bridge(usize),
    /// Each replica reaches only its neighbours in a ring.
    Ring,
    /// Separates a replica from all clients.
    Clients(usize),
}

impl Kind {
    /// The kinds that are injected at random times. The others are scheduled separately: [`Self::Replace`] and
    /// [`Self::Relocate`] are procedures that run to completion, [`Self::SlowTransfer`] needs a crash first, and
    /// [`Self::LateResponse`] occurs at most once per seed.
    pub(crate) const RANDOM: &'static [Self] = &[
        Self::CrashShort,
        Self::CrashLong,
        Self::PowerCutShort,
        Self::PowerCutLong,
        Self::PowerCutInWrite,
        Self::PowerCutAll,
        Self::CrashLeader,
        Self::FailingSync,
        Self::FullDisk,
        Self::SlowDisk,
        Self::SplitHalves,
        Self::SplitSingle,
        Self::SplitLeader,
        Self::SplitOneWay,
        Self::SplitBridge,
        Self::SplitRing,
        Self::SplitClients,
        Self::Hold,
        Self::Latency,
        Self::Loss,
        Self::Clock,
        Self::LeaderMove,
        Self::DamagedCheckpoint,
        Self::DamagedTable,
        Self::DamagedLog,
        Self::LostMajority,
    ];

    /// Draws a fault of this kind, or `None` if it does not apply. Most faults hit the replica `victim`. Only the replica
    /// `damage_target` may have its files damaged, so that the cluster can always recover.
    pub(crate) fn draw(self, rng: &SimRng, victim: usize, damage_target: usize) -> Option<Fault> {
        let crash = |power_cut| Fault::Crash { replica: Some(victim), power_cut };
        Some(match self {
            // The module `first_start` injects this kind, before all other faults.
            Self::LateFounder => return None,
            // The module `liveness` injects these kinds, after all other faults.
            Self::SlowMajority | Self::Flood => return None,
            Self::CrashShort | Self::CrashLong => crash(false),
            Self::PowerCutShort | Self::PowerCutLong => crash(true),
            Self::PowerCutInWrite => Fault::PowerCutSoon { replica: victim, operations: rng.within(1, 12) },
            Self::PowerCutAll => Fault::PowerCutAll,
            Self::CrashLeader => Fault::Crash { replica: None, power_cut: rng.one_in(2) },
            Self::FailingSync => Fault::FailingSync { replica: victim },
            Self::FullDisk => Fault::FullDisk { replica: victim, room: rng.within(0, 8 << 10) },
            // A disk this slow makes a running follower lag until it must install the leader's checkpoint.
            Self::SlowDisk if rng.one_in(2) => {
                Fault::SlowDisk { replica: victim, max_ms: rng.within(600, 2500) }
            }
            Self::SlowDisk => Fault::SlowDisk { replica: victim, max_ms: rng.within(50, 600) },
            Self::SplitHalves => Fault::Split(Split::Halves { turn: victim }),
            Self::SplitSingle => Fault::Split(Split::Single(victim)),
            Self::SplitLeader => Fault::Split(Split::Leader),
            Self::SplitOneWay => Fault::Split(Split::OneWay(victim, rng.within(1, 2) as usize)),
            Self::SplitBridge => Fault::Split(Split::Bridge(victim)),
            Self::SplitRing => Fault::Split(Split::Ring),
            Self::SplitClients => Fault::Split(Split::Clients(victim)),
            Self::Hold => Fault::Hold { replica: victim },
            Self::Latency => {
                let to = rng.within(1, 2) as usize;
                Fault::Latency { from: victim, to, ms: rng.within(20, 400) }
            }
            Self::SlowTransfer => {
                let bytes_per_second = rng.within(8 << 10, 64 << 10) as usize;
                // A connection breaks after this many bytes: fewer than most checkpoints have, but at least one block.
                let cut_after = rng.within(3 << 10, 10 << 10) as usize;
                Fault::SlowTransfer { replica: victim, limit: Limit { bytes_per_second, cut_after } }
            }
            Self::Loss => Fault::Loss { one_in: rng.within(50, 1000) },
            // The clock stops, runs at 20 % or 90 %, or runs 0.9 % fast.
            Self::Clock => {
                Fault::Clock { replica: victim, per_mille: *rng.pick(&[0, 200, 900, NOMINAL_RATE + 9]) }
            }
            Self::LeaderMove => Fault::LeaderMove { to: victim },
            Self::DamagedCheckpoint if victim == damage_target => {
                Fault::DamagedCheckpoint { replica: victim, newest: rng.one_in(2), lost: rng.one_in(3) }
            }
            Self::DamagedCheckpoint => return None,
            Self::DamagedTable => Fault::DamagedTable {
                replica: damage_target,
                values: !rng.one_in(4),
                lost: rng.one_in(3),
                power_cut: rng.one_in(3),
            },
            Self::DamagedLog => {
                Fault::DamagedLog { replica: damage_target, damage: *rng.pick(&LogDamage::ALL) }
            }
            Self::LostMajority => Fault::LostMajority { replica: damage_target },
            Self::LateResponse => Fault::LateResponse { replica: damage_target, to_probe: rng.one_in(2) },
            Self::Replace => Fault::Replace { replica: victim },
            Self::Relocate => Fault::Relocate { replica: victim },
        })
    }
}
