//! Tests the `metastored` binary as an operator uses it: starting it, querying it, stopping it, and giving it bad input.

mod accounts;
mod audit;
mod bad_input;
mod config_values;
mod connections;
mod etcd;
mod guard;
mod sandbox;
mod standalone;
mod status;
mod stopping;
mod support;
mod tls;
