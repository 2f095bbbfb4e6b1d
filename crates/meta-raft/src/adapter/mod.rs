//! Implements openraft's traits: log storage, state machine and network.
//!
//! The pinned openraft has three known bugs, which 0.10.2 fixes. Each has a workaround and a test:
//!
//! | bug | workaround |
//! |---|---|
//! | The leader keeps a member's old address until the next election. | Peer clients look up the address on each use (`transport::peers`). |
//! | A stale replication task pairs its vote with a later term's commit position. | Both ends drop that position (`transport::message`). |
//! | A skipped snapshot is acknowledged before its entries are synced. | The follower syncs its log first (`install`). |
//!
//! Upgrade openraft in a separate change, which must pass its storage suite, the simulator and
//! `cargo xtask conformance mixed`. Three differences in 0.10.2 need work:
//!
//! * `VoteRequest` names the leader that authorized a transfer, where the wire format has a flag.
//! * Append results have no serializable form, and carry a conflict hint that the wire format cannot express.
//! * The state machine worker reads a whole apply batch into memory, so catching up needs a memory test.

pub(crate) mod install;
pub(crate) mod log_store;
pub(crate) mod network;
#[cfg(test)]
mod openraft_suite;
pub(crate) mod state_machine;

use crate::types::TypeConfig;

/// A handle to the running openraft instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;
