//! Tests the store's state machine without Raft, against a reference model, etcd's recorded responses and saved snapshots.

mod against_model;
mod auth;
mod builder; // Import of etcd's data.
mod checkpoints; // Snapshots.
mod deduplication;
mod etcd_responses;
mod increments; // Incremental snapshots.
mod leases;
mod pinned; // Export of a point-in-time view.
mod replay;
mod rig; // The test fixture.
mod strategies; // Generators for proptest.
