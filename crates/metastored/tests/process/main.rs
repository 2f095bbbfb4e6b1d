//! The binary as an operator meets it: started, asked, stopped, and told nonsense.

mod audit;
mod bad_input;
mod connections;
mod etcd;
mod guard;
mod sandbox;
mod standalone;
mod status;
mod stopping;
mod support;
mod tls;
mod typed_input;
