//! Handles `/deployments`.

pub(crate) mod actions;
pub(crate) mod apply;
mod request;
mod scale;
pub(crate) mod state;
pub(crate) mod status;
