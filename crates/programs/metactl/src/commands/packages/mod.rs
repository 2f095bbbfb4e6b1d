//! Implements the commands of packages and uploaded JARs.

pub(crate) mod icp;
pub(crate) mod jar;
mod selection;
