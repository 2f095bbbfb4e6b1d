//! `metastored etcd` as whoever comes from etcd meets it: the same words, habits and answers.

mod cluster;
mod discovery;
mod habits;
mod http;
mod log_rotation;
pub mod member;
mod metrics;
mod refused;
mod restore;
mod salvage;
mod sockets;
mod tls;
mod wal_dir;
