//! Implements the commands that read and write keys and leases.

pub mod del;
pub mod get;
pub(super) mod keys;
pub mod lease;
pub mod mirror;
pub mod put;
pub mod txn;
pub mod watch;
