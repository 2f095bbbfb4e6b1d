//! Tests the state machine through its public API: against the reference model, etcd's recorded responses and golden checkpoints.

mod against_model;
mod auth;
mod builder;
mod checkpoints;
mod deduplication;
mod etcd_responses;
mod increments;
mod leases;
mod pinned;
mod rig;
mod strategies;
