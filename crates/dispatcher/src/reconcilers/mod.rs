//! Runs the background loops that drive runs, job placement and package cleanup from the records in the store.

pub(crate) mod packages;
pub(crate) mod placement;
pub(crate) mod runner;
pub(crate) mod runs;
