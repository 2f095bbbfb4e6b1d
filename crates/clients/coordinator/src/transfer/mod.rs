//! Transfers package files to and from this node.

pub(crate) mod error;
pub(crate) mod fan_out;
pub(crate) mod multipart;
pub(crate) mod upload;
