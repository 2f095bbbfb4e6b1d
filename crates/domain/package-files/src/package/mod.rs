//! Defines what a package is, apart from where it is stored: its manifest, its valid paths and their errors.

pub(crate) mod digest;
pub(crate) mod error;
pub(crate) mod manifest;
pub(crate) mod modes;
pub(crate) mod paths;
