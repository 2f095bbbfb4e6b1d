//! Implements Flink's REST contract as recorded from real clusters: the syntax of requests, response bodies, error texts,
//! paths and JAR files. Also contains a client of a Flink cluster.
//!
//! This crate does not depend on the store or its records. The dispatcher converts between the two. Hidden items
//! are for our own crates, and are not offered to other programs.

#[cfg(not(target_os = "linux"))]
compile_error!("Metastore needs Linux: on macOS or Windows, build and run it in a virtual machine");

pub mod answers;
pub mod args;
pub mod checkpoints;
pub mod cluster;
pub mod coerce;
pub mod config_keys;
pub mod error;
pub mod exceptions;
pub mod jar;
pub mod job_id;
pub mod json;
pub mod mask;
pub mod path;
pub mod query;
pub mod respond;
#[allow(missing_docs, reason = "the fields have the names of Flink's REST API")]
pub mod responses;
pub mod spelling;
pub mod startable;
pub mod upload;

pub use error::RestError;
