//! Tests the planners against an in-memory store (`MemKv`). A planner is a pure function that turns a view of the
//! records and a request into a transaction.
//!
//! `world` is the shared fixture. `sim` simulates a cluster with crashes and with delayed or lost transactions;
//! `interleave` and `package_campaign` run it.

mod budget;
mod cancel;
mod capabilities;
mod copies;
mod counterexamples;
mod deployments;
mod drain;
mod drained_copies;
mod due_times;
mod failover;
mod fencing;
mod flink;
mod flink_clocks;
mod frozen;
mod guess;
mod health;
mod held_packages;
mod history;
mod holds;
mod hosts;
mod indexed;
mod indexer;
mod interleave;
mod keep;
mod labels;
mod later_fields;
mod latest;
mod launch_settings;
mod listing;
mod live;
mod manifests;
mod many;
mod migrations;
mod old_versions;
mod ownership;
mod package_campaign;
mod package_inspection;
mod placement;
mod previous_release;
mod progress;
mod provenance;
mod register;
mod restart;
mod resume;
mod retention;
mod scaling;
mod settings;
mod shared_jars;
mod sim;
mod sim_disk;
mod sim_jobs;
mod sim_literal;
mod sim_packages;
mod sim_register;
mod sim_steps;
mod spread;
mod stored_forms;
mod templates;
mod tokens;
mod world;

/// The campaigns parse millions of small records, which takes less time with jemalloc than with glibc.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
