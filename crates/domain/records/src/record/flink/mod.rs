//! Defines what the store keeps about Flink: applications, clusters, and the snapshots of jobs.

pub(super) mod application;
pub(super) mod cluster;
pub(super) mod snapshots;
pub(super) mod tracking;
