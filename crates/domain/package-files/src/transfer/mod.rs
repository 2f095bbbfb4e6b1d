//! Moves packages between nodes over HTTP.

pub mod fetch;
pub mod peer;
pub mod transport;
