//! Tests the state machine through its public API: against the reference model, etcd's recorded responses and golden checkpoints.

mod against_model;
mod auth;
mod builder;
mod checkpoints;
mod fixed_answers;
mod increments;
mod leases;
mod pinned;
mod rig;
mod settled_once;
mod strategies;
