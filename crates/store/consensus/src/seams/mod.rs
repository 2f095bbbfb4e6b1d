//! Abstracts the network and threads, so that a simulator can replace them.

pub(crate) mod net;
pub(crate) mod workers;
