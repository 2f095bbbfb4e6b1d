//! Implements Flink's REST contract as recorded from real clusters: request parsing, response bodies, error texts,
//! paths and JAR files. Also contains a client of a Flink cluster.
//!
//! This crate does not depend on the store or its records. The dispatcher converts between the two.

pub mod answers;
pub mod args;
pub mod checkpoints;
pub mod cluster;
pub mod coerce;
mod compat;
pub mod error;
pub mod exceptions;
pub mod jar;
pub mod job_id;
mod json;
pub mod labels;
pub mod mask;
pub mod path;
pub mod query;
pub mod respond;
mod run_query;
pub mod run_request;
pub mod sensitive;
pub mod startable;
pub mod upload;

pub use error::RestError;
pub use run_request::{RestoreMode, Route, RunRequest};
