//! Prepares a replica before openraft starts: opens the data directory, creates or joins a cluster, and loads
//! the initial state. Also builds a new cluster from a snapshot or from one surviving member.

pub(crate) mod acceptor;
pub(crate) mod candidacy;
pub(crate) mod data_dir;
pub(crate) mod discovery;
pub(crate) mod fetch;
mod force_new_cluster;
pub(crate) mod formation;
mod log_recovery;
pub(crate) mod marker;
mod ownership;
pub(crate) mod paxos;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod salvage;
pub(crate) mod staging;
mod upgrade;
pub(crate) mod wal_dir;
