//! Implements openraft's traits: log storage, state machine and network.
//!
//! Upgrade openraft in a separate change, which must pass its storage suite, the simulator and
//! `cargo xtask conformance mixed`. Check that these assumptions about it still hold:
//!
//! * Only its state machine worker calls `entries_stream`, and it reads no batch (`log_store`).
//! * It purges no entry that is queued for the state machine (`state_machine`).
//! * A leadership transfer to the leader itself only ends that leader's lease (`monitor::early_election`).

pub(crate) mod flush_times;
pub(crate) mod install;
pub(crate) mod log_store;
pub(crate) mod network;
#[cfg(test)]
mod openraft_suite;
pub(crate) mod state_machine;

use crate::types::TypeConfig;

/// A handle to the running openraft instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;
