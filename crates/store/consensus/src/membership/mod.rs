//! Changes the cluster's membership.
//!
//! ```text
//!  add     -> creates a member slot: an id and a peer address, no name yet
//!  claim   -> a replica with an empty data directory at that address claims the slot, once
//!  (sync)  -> the leader sends it the state and the log
//!  promote -> it becomes a voter; automatic once it has caught up, unless it was added as a learner
//!  remove  -> it leaves the cluster; its id is never reused
//! ```
//!
//! Each change is one log entry with a precondition on the membership it was planned on. Concurrent changes
//! therefore never interleave, and adding or removing one voter needs no joint consensus. Requests are
//! idempotent: an id is added, promoted and removed at most once.

pub(crate) mod admission;
pub(crate) mod forwarder;
pub(crate) mod handler;
pub(crate) mod plan;
