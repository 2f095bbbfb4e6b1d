//! Handles Flink's `/jars` routes.

pub(crate) mod application;
pub(crate) mod errors;
pub(crate) mod lifecycle;
pub(crate) mod run;
