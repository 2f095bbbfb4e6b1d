//! Numbers commands, batches them, and tracks each one until this replica applies it.

pub(crate) mod in_flight;
pub(crate) mod proposer;
