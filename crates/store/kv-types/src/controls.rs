//! Injects bugs for mutation tests, which show that the simulator's checks detect them.
//!
//! Each bug is in the product code, behind [`active`]. The cargo feature `positive-controls` is off by default, and
//! `cargo xtask tidy` keeps it out of release builds. Without it, [`active`] is the constant `false` and the compiler
//! removes the bugs. With it, a process can enable one bug at a time.

use std::fmt;

/// True if this build contains the injected bugs. It must be false in a release.
pub const BUILT_IN: bool = cfg!(feature = "positive-controls");

/// An injected bug. Many reproduce a real bug of another system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Control {
    /// A linearizable read is served from local state without a read index from the leader (the stale reads that Jepsen
    /// found in Consul and etcd 0.4).
    ReadWithoutReadIndex = 1,
    /// The leader acknowledges a batch once it is in its own log, before a quorum has it (openraft #1802).
    AckBeforeQuorum = 2,
    /// The log reports a successful sync but leaves the data in the page cache (NATS 2.12, sled's `flush`).
    SkippedFsync = 3,
    /// An entry is applied and its index is recorded in separate steps, so a checkpoint in between is inconsistent
    /// (etcd #13766).
    IndexApartFromData = 4,
    /// A checkpoint omits the applied sequence numbers, so a duplicate command is executed again.
    DedupForgottenInCheckpoint = 5,
    /// A deposed leader's lease expiry takes effect regardless of the current term (etcd #15247).
    RevokeByDeposedLeader = 6,
    /// A package becomes READY without a precondition on the operation that the transaction was planned for.
    ReadyWithoutGuard = 7,
    /// A trigger id is checked before the transaction instead of in a precondition, so one trigger creates two jobs.
    TriggerOutsideTxn = 8,
    /// A vote is granted before it is durable, so after a power failure the replica votes twice in one term.
    VoteNotDurable = 9,
    /// After a checkpoint replaces the state, open watches resume at its revision and silently skip events.
    WatchSkipsAtJump = 10,
    /// Lease time advances by each replica's own clock while there is no leader.
    LeaseTimeWithoutLeader = 11,
    /// The log is purged up to the newest checkpoint before that checkpoint is verified.
    PurgeBeforeVerified = 12,
    /// A snapshot's records come from a later state than its summary.
    SnapshotOfTwoMoments = 13,
    /// `HashKV` hashes the newest state instead of the requested revision.
    HashKvOfNewest = 14,
    /// Alarms are listed from local state without a read index from the leader.
    AlarmsWithoutReadIndex = 15,
    /// `MoveLeader` returns when the transfer is requested, before the target is the leader.
    MoveLeaderUnseen = 16,
    /// A linearizable member list is served from local state.
    MembersWithoutReadIndex = 17,
    /// A lock is granted without waiting for earlier waiters.
    LockOutOfTurn = 18,
    /// A replica votes although its log has lost entries that it acknowledged.
    VoteAfterLostLog = 19,
}

impl Control {
    /// Every injected bug.
    pub const ALL: [Self; 19] = [
        Self::ReadWithoutReadIndex,
        Self::AckBeforeQuorum,
        Self::SkippedFsync,
        Self::IndexApartFromData,
        Self::DedupForgottenInCheckpoint,
        Self::RevokeByDeposedLeader,
        Self::ReadyWithoutGuard,
        Self::TriggerOutsideTxn,
        Self::VoteNotDurable,
        Self::WatchSkipsAtJump,
        Self::LeaseTimeWithoutLeader,
        Self::PurgeBeforeVerified,
        Self::SnapshotOfTwoMoments,
        Self::HashKvOfNewest,
        Self::AlarmsWithoutReadIndex,
        Self::MoveLeaderUnseen,
        Self::MembersWithoutReadIndex,
        Self::LockOutOfTurn,
        Self::VoteAfterLostLog,
    ];

    /// Returns the name that selects this bug on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadWithoutReadIndex => "read-without-read-index",
            Self::AckBeforeQuorum => "ack-before-quorum",
            Self::SkippedFsync => "skipped-fsync",
            Self::IndexApartFromData => "index-apart-from-data",
            Self::DedupForgottenInCheckpoint => "dedup-forgotten-in-checkpoint",
            Self::RevokeByDeposedLeader => "revoke-by-deposed-leader",
            Self::ReadyWithoutGuard => "ready-without-guard",
            Self::TriggerOutsideTxn => "trigger-outside-txn",
            Self::VoteNotDurable => "vote-not-durable",
            Self::WatchSkipsAtJump => "watch-skips-at-jump",
            Self::LeaseTimeWithoutLeader => "lease-time-without-leader",
            Self::PurgeBeforeVerified => "purge-before-verified",
            Self::SnapshotOfTwoMoments => "snapshot-of-two-moments",
            Self::HashKvOfNewest => "hash-kv-of-newest",
            Self::AlarmsWithoutReadIndex => "alarms-without-read-index",
            Self::MoveLeaderUnseen => "move-leader-unseen",
            Self::MembersWithoutReadIndex => "members-without-read-index",
            Self::LockOutOfTurn => "lock-out-of-turn",
            Self::VoteAfterLostLog => "vote-after-lost-log",
        }
    }

    /// Looks up a bug by its command-line name.
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|control| control.name() == name)
    }
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(not(feature = "positive-controls"))]
mod switch {
    use super::Control;

    /// Returns whether the bug is enabled, which is never the case in this build.
    #[inline(always)]
    pub const fn active(_: Control) -> bool {
        false
    }

    // Checked at compile time, because test builds have the feature.
    const _: () = assert!(!super::BUILT_IN && !active(Control::SkippedFsync));
}

#[cfg(feature = "positive-controls")]
mod switch {
    use std::hint::black_box;
    use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

    use super::Control;

    /// The enabled bug, or 0. It is process-wide because the log may be synced on another thread. A process therefore
    /// tests one bug at a time.
    static ON: AtomicU8 = AtomicU8::new(0);
    /// How many times execution reached the enabled bug.
    static PASSED: AtomicU64 = AtomicU64::new(0);

    /// Marks a binary that contains the bugs. `cargo xtask dist` refuses to package a binary with this string.
    static MARK: &str = "known bugs are built in";

    /// Returns whether the bug is enabled, and counts the hit if it is.
    #[inline]
    pub fn active(control: Control) -> bool {
        let is_on = ON.load(Ordering::Relaxed) == control as u8;
        if is_on {
            black_box(MARK);
            PASSED.fetch_add(1, Ordering::Relaxed);
        }
        is_on
    }

    /// Enables one bug for the whole process, or disables all of them.
    pub fn set(control: Option<Control>) {
        ON.store(control.map_or(0, |control| control as u8), Ordering::SeqCst);
        PASSED.store(0, Ordering::SeqCst);
    }

    /// Returns how many times execution reached the bug since [`set`]. 0 means that the test did not exercise it.
    pub fn passed() -> u64 {
        PASSED.load(Ordering::SeqCst)
    }
}

pub use switch::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_back_to_their_controls() {
        for control in Control::ALL {
            assert_eq!(Control::by_name(control.name()), Some(control));
        }
        assert_eq!(Control::by_name("nonsense"), None);
    }
}
