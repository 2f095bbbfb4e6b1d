//! Handles Flink's `/jobs` routes and the output and files of job attempts.

pub(crate) mod checkpoints;
pub(crate) mod creator;
pub(crate) mod details;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod lookup;
pub(crate) mod output;
pub(crate) mod snapshots;
