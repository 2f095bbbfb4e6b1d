//! Routes writes and linearizable reads to the leader, and handles them there.

pub(crate) mod forwarder;
pub(crate) mod handler;
pub(crate) mod read_index;
