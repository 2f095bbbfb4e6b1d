//! Routes writes, linearizable reads and comparisons of clocks to the leader, and handles them there.

pub(crate) mod clocks;
pub(crate) mod forwarder;
pub(crate) mod handler;
pub(crate) mod read_index;
