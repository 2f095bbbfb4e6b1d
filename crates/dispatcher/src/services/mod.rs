//! Implements the operations that handlers, admission and reconcilers share.

pub(crate) mod holders;
pub(crate) mod jar_deploy;
pub(crate) mod wait;
