//! Defines the records of the processes in a cluster, and their capabilities.

pub(super) mod capability;
pub(super) mod fault;
pub(super) mod frozen;
pub(super) mod node;
pub(super) mod security;
pub(super) mod seen;
pub(super) mod settings;
