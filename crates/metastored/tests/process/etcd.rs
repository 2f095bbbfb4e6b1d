//! `metastored etcd` as whoever comes from etcd meets it: the same words, habits and answers.

mod cluster;
mod habits;
mod http;
pub mod member;
mod metrics;
mod refused;
mod restore;
mod sockets;
mod tls;
