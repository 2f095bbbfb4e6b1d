//! Moves packages between nodes over HTTP.

pub mod batch;
pub(crate) mod chunks;
pub mod fetch;
pub mod peer;
pub mod transport;
