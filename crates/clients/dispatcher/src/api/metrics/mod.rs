//! Handles the routes below `/metrics`: Prometheus's service discovery, and the metrics of Flink's processes.

mod exposition;
pub(crate) mod flink;
pub(crate) mod targets;
