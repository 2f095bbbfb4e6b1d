//! Implements the commands of packages and uploaded JARs.

pub mod icp;
pub mod jar;
mod selection;
