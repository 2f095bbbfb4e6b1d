//! Implements the commands that inspect and maintain the store's members.

pub mod alarm;
pub mod compact;
pub mod defrag;
pub mod endpoint;
pub mod member;
pub mod move_leader;
pub(super) mod quorum;
pub mod snapshot;
