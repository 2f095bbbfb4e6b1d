//! Runs the background tasks that keep the log, the data directory and the cluster's metadata up to date.

pub(crate) mod checkpoints;
pub(crate) mod cluster;
pub(crate) mod defragment;
pub(crate) mod feature_level;
mod reclaim;
pub(crate) mod zero_fill;
