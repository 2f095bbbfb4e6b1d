//! Tests server nodes with real job processes, over an in-memory store.

mod adoption;
mod cases;
mod class_path;
mod common;
mod controls_without_guard;
mod crashes;
mod damaged;
mod flink;
mod full_disk;
mod groups;
mod guard;
mod history;
mod jobs;
mod keep;
mod launch;
mod leftovers;
mod maintenance;
mod outages;
mod packages;
mod register;
mod restricted_host;
mod sandbox;
mod stopping;
mod store_cost;
mod uploads;
mod watching;
