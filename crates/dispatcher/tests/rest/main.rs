//! Tests the dispatcher through its REST API, over an in-memory store.

mod access;
mod all_jobs;
mod class_paths;
mod declared_length;
mod error_codes;
mod faults;
mod flink;
mod flink_client;
mod flink_proxy;
mod hostile;
mod hosting;
mod jar_launch;
mod jars;
mod live_work;
mod maintenance;
mod many_waiting;
mod openapi;
mod packages;
mod ports;
mod restarts;
mod reverse_proxy;
mod run_async;
mod runs;
mod support;
mod typed_input;
mod unfreeze;
