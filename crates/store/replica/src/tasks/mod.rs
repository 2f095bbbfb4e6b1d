//! Runs a replica's background tasks, one in each file.

pub(crate) mod compaction;
pub(crate) mod disk_alarm;
pub(crate) mod leader_probe;
pub(crate) mod lease_expiry;
pub(crate) mod open_peer_port;
pub(crate) mod slow_calls;
