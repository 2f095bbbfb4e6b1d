//! Observes the health of this replica and of its leader, and reacts to failures.

pub(crate) mod checkpoint_reserve;
pub(crate) mod commit_stall;
pub(crate) mod connections;
pub(crate) mod disk_space;
mod early_election;
pub(crate) mod integrity;
pub(crate) mod leader_failure;
pub(crate) mod leader_silence;
pub(crate) mod peer_health;
pub(crate) mod removal;
pub(crate) mod repair;
pub(crate) mod round_trip;
pub(crate) mod slow_disk;
pub(crate) mod status;
pub(crate) mod suspicion;
pub(crate) mod tables;
