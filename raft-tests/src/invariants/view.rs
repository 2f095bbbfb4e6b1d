//! Defines the invariants' input: each replica's state after a step, and the changes to its log during that step.
//!
//! The code that builds a view must report each log change exactly once, in order. The invariants rebuild their own
//! copy of each log from these changes, and never read a real log.
//!
//! All values in a view must be from the same instant: do not mix a status that a replica publishes late with newer
//! state. For a replica that is down, the view describes the disk.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_types::Revision;

/// A replica's id.
pub type ReplicaId = u64;

/// The cluster after a step.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// Virtual time since the start of the seed.
    pub at: Duration,
    /// Every replica that ever had a log, also those that are down.
    pub replicas: Vec<ReplicaView>,
    /// The scheduler's records (runs, jobs and packages) at each new revision, ascending. May be empty. The
    /// invariants check a record's transition only if both revisions are consecutive.
    pub records: Vec<records::View>,
}

/// One replica after a step.
#[derive(Debug, Clone, Default)]
pub struct ReplicaView {
    /// Its id.
    pub id: ReplicaId,
    /// True while its process runs.
    pub alive: bool,
    /// The number of times that its process has started. Volatile state may regress when this changes.
    pub incarnation: u64,
    /// The number of times that fault injection has damaged its log files.
    pub damage_count: u64,
    /// Its current term.
    pub term: u64,
    /// The term that is persisted on its disk; 0 = none.
    pub durable_term: u64,
    /// The candidate that it voted for in `term`, if any.
    pub vote: Option<ReplicaId>,
    /// True if it was elected in `term` and has not stepped down.
    pub is_leader: bool,
    /// The leader that it knows of.
    pub leader: Option<ReplicaId>,
    /// Its effective configuration: one set of voters, or two during joint consensus. Each set needs a majority.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// Its last log index, or the purged index if the log is empty; 0 = none.
    pub last_log: u64,
    /// Its commit index; 0 = none.
    pub committed: u64,
    /// Its applied index; 0 = none.
    pub applied: u64,
    /// Index of the last entry purged from its log; 0 = none.
    pub purged: u64,
    /// Index of the newest installed checkpoint (Raft snapshot); 0 = none.
    pub checkpoint: u64,
    /// The MVCC revision of its state machine.
    pub revision: Revision,
    /// The hash of its state machine.
    pub state_hash: u64,
    /// The replicated clock that expires leases.
    pub lease_time_ms: u64,
    /// Its leases. The view may omit them if the replica has applied no entry since the last step.
    pub leases: Vec<LeaseMark>,
    /// What happened to its log since the last step, in order.
    pub log_changes: Vec<LogChange>,
}

/// Identifies a log entry, with a checksum in place of its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryMark {
    /// Its index, from 1.
    pub index: u64,
    /// The term it was appended in.
    pub term: u64,
    /// Checksum of the stored payload.
    pub crc: u32,
}

/// A lease in one replica's state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseMark {
    /// Its id.
    pub id: i64,
    /// Its time to live.
    pub ttl_ms: u64,
    /// The time until it expires.
    pub remaining_ms: u64,
}

/// A change of one log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogChange {
    /// This entry was appended to the log. It may not be on disk yet.
    Appended(EntryMark),
    /// Everything up to this index is on disk: it survives a power cut.
    Durable {
        /// The index.
        up_to: u64,
    },
    /// Entries from this index on were deleted, because they conflict with the leader's.
    Truncated {
        /// The index.
        from: u64,
    },
    /// Entries up to this index were compacted into a durable checkpoint. If a peer's checkpoint also removed later
    /// entries, report `Truncated` first.
    Purged {
        /// The index.
        up_to: u64,
        /// The term of the entry at that index.
        term: u64,
    },
    /// The process ended. What was not durable may be gone.
    Stopped,
    /// Its files were damaged on purpose, so the [`Self::Found`] that follows may lack durable entries.
    Damaged,
    /// The process restarted, and recovered this log from its disk.
    Found {
        /// Index and term of the last purged entry, or `(0, 0)` if none was purged.
        purged: (u64, u64),
        /// The entries after it.
        entries: Vec<EntryMark>,
    },
}
