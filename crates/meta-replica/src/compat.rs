//! Keeps the public paths of earlier releases resolving. New code must not use them.

/// Has never had public items.
#[deprecated(note = "this module has no public items")]
pub mod answer_room {}

/// Former location of the `Consensus` trait.
#[deprecated(note = "use `meta_raft::RaftHandle`")]
pub mod consensus {
    pub use crate::context::consensus::Consensus;
}

/// Former location of `ReplicaOptions`.
#[deprecated(note = "use `meta_replica::ReplicaOptions`")]
pub mod options {
    pub use crate::config::ReplicaOptions;
}

/// Former location of `Replica` and `StartError`.
#[deprecated(note = "use `meta_replica::Replica` and `meta_replica::StartError`")]
pub mod replica {
    pub use crate::error::StartError;
    pub use crate::node::Replica;
}
