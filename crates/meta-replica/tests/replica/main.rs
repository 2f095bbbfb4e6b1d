//! A replica, and three of them, in this process, driven through the generated client over real ports.

mod access;
mod apart;
mod auth;
mod cases;
mod cluster;
mod connection_options;
mod connections;
mod disk;
mod faults;
mod http;
mod kv;
mod large_responses;
mod lease;
mod lines;
mod out_of_range;
mod passwords;
mod protocol;
mod quota;
mod request_fields;
mod rig;
mod sockets;
mod status;
mod suite;
mod tls;
mod transport;
mod watch;
