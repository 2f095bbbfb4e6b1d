//! Handles Flink's `/jars` routes.

pub(crate) mod lifecycle;
pub(crate) mod run;
