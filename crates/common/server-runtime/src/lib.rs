//! Provides what every server process needs: startup, config, logging, metrics, HTTP serving and shutdown.
//!
//! A process parses [`boot::BootArgs`], loads its config, calls [`telemetry::init`], binds its ports with
//! [`net`], runs, and ends with [`shutdown::Shutdown::finish`]. Nothing in this crate depends on its role.

#[cfg(not(target_os = "linux"))]
compile_error!("Metastore needs Linux: on macOS or Windows, build and run it in a virtual machine");

pub mod accounts;
pub mod audit;
pub mod boot;
pub mod browser;
mod clock_metrics;
pub mod config;
mod connection_metrics;
pub mod form;
mod http_activity;
pub mod metrics;
pub mod net;
mod outgoing;
pub mod overload;
mod process;
mod redact;
pub mod rejected_body;
pub mod rounds;
pub mod security;
pub mod serve;
pub mod service;
pub mod shutdown;
pub mod telemetry;
mod tls_metrics;
pub mod version;

pub use boot::BootArgs;
pub use config::{ByteSize, Config, ConfigError, Loaded, Row};
pub use form::{Form, FormError, Part};
pub use metrics::{Metrics, Readiness, ops_routes};
pub use net::BindError;
pub use rounds::{LastResult, RoundReport, Rounds};
pub use shutdown::Shutdown;
