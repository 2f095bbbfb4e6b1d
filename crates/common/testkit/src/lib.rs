//! What tests that need real processes share: a secured cluster started by `deploy/local-cluster.sh`, the check
//! of its logs, waiters, and small REST and command-line clients.
//! A failing test keeps its directory and prints it.

pub mod binaries;
mod campaign;
mod cleanup;
mod clock;
pub mod cluster;
pub mod ctl;
pub mod fake_java;
pub mod loopback;
pub mod own_faults;
mod own_process;
pub mod pki;
pub mod rest;
pub mod sandbox;
mod signal;
mod skip;
pub mod wait;

pub use campaign::{campaign_size, rounds, seed};
pub use cleanup::Cleanup;
pub use clock::pace_clock;
pub use cluster::{Cluster, ClusterOptions};
pub use ctl::Ctl;
pub use loopback::{closed_port, closed_ports, own_address, own_port};
pub use own_faults::OwnFaults;
pub use own_process::in_own_process;
pub use rest::Rest;
pub use rustix::process::Signal;
pub use signal::send_signal;
pub use skip::{Missing, lacks_namespaces, lacks_program, skip};
pub use wait::{eventually, eventually_async, eventually_true};
