//! Manages packages on this node: coordinates creates and registrations, and keeps the local copies in line with the
//! records.

pub(crate) mod agent;
pub(crate) mod copy;
pub(crate) mod deploy;
mod failover;
pub(crate) mod gc;
mod interrupt;
pub(crate) mod modes;
pub(crate) mod operation;
pub(crate) mod orphans;
mod package_watch;
pub(crate) mod register;
mod reinstate;
pub(crate) mod repair;
mod resend;
mod reserve;
mod restore;
pub(crate) mod retry;
mod sources;
mod space;
mod standby;
