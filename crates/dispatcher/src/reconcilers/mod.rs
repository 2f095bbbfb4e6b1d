//! Runs the background loops that drive runs, job placement, package cleanup, indexing and the expiry of history.

pub(crate) mod history_budget;
pub(crate) mod indexer;
pub(crate) mod packages;
mod peers;
pub(crate) mod placement;
pub(crate) mod runner;
pub(crate) mod runs;
