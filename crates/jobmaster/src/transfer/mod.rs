//! Transfers package files to and from this node.

pub(crate) mod multipart;
pub(crate) mod upload;
