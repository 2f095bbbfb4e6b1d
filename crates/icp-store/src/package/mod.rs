//! Defines what a package is, apart from where it is stored: its manifest, its valid paths and their errors.

pub mod digest;
pub mod error;
pub mod manifest;
pub mod modes;
pub mod paths;
