//! Handles `/icp`, the API of code packages.

pub(crate) mod check;
pub(crate) mod copies;
pub(crate) mod download;
pub(crate) mod forward;
pub(crate) mod lifecycle;
pub(crate) mod register;
pub(crate) mod upload;
