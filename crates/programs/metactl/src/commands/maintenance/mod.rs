//! Implements the commands that inspect and maintain the store's members.

pub(crate) mod alarm;
pub(crate) mod compact;
pub(crate) mod defrag;
pub(crate) mod endpoint;
pub(crate) mod member;
pub(crate) mod move_leader;
pub(crate) mod snapshot;
