//! Defines the records of packages, their copies and their users.

pub(super) mod copy;
pub(super) mod manifest;
pub(super) mod package;
pub(super) mod references;
