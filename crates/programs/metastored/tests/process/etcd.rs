//! Tests `metastored etcd`, the drop-in replacement for the etcd binary: it must accept etcd's flags, follow its
//! conventions and return its responses.

mod cluster;
mod conventions;
mod discovery;
mod http;
mod log_rotation;
pub(crate) mod member;
mod metrics;
mod rejected_flags;
mod restore;
mod salvage;
mod sockets;
mod tls;
mod wal_dir;
