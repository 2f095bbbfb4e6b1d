//! Defines alarms. They are part of the replicated state, so every replica enforces them.

use serde::{Deserialize, Serialize};

/// The condition that an alarm reports. Add variants only at the end: the encoding is positional.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// The storage quota is exceeded. Requests that grow the store are rejected.
    NoSpace,
    /// The replicas' states differ and no majority agrees. No requests are served.
    Corrupt,
    /// The member's disk is nearly full. This has the effect of `NoSpace`, but the member clears it automatically.
    DiskFull,
}

/// An alarm that is raised for one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    /// The id of the affected member.
    pub member: u64,
    /// The reported condition.
    pub kind: AlarmKind,
}
