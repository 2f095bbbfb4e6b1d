//! Integration tests of `meta-replica`. Each test runs one or three replicas in this process and calls them over real
//! ports, mostly through the generated gRPC clients.

mod access;
mod auth;
mod blocked_runtime;
mod client_deadlines;
mod cluster;
mod connection_options;
mod connections;
mod damage;
mod defragment;
mod disk;
mod etcd_metrics;
mod faults;
mod gateway;
mod http;
mod kv;
mod kv_conformance;
mod large_responses;
mod lease;
mod locks_and_elections;
mod maintenance;
mod out_of_range;
mod passwords;
mod protocol;
mod quota;
mod regressions;
mod request_fields;
mod rig;
mod snapshots;
mod sockets;
mod status;
mod stored_values;
mod tls;
mod transport;
mod unhealthy;
mod watch;
