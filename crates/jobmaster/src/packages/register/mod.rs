//! Registers files that are already stored on the nodes as a package, without transferring them.

pub(crate) mod coordinator;
pub(crate) mod report;
pub(crate) mod target;
