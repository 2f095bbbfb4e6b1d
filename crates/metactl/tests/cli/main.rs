//! Tests `metactl` as a process: its output, its exit codes and its effects.

mod alarms;
mod backups;
mod class_paths;
mod cluster_init;
mod contexts;
mod exit_codes;
mod flink_runs;
mod full_store;
mod lone;
mod lost_packages;
mod mirror;
mod modes;
mod packages;
mod reconcilers;
mod register;
mod runs;
mod secured;
mod site;
mod submit;
mod terminal;
mod tokens;
mod transcript;
mod typed_input;
mod unreadable;
mod user;
mod without_store;
