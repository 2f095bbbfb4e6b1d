//! Tests `metactl` as a process: its output, its exit codes and its effects.
//!
//! The tests use three kinds of cluster. `lone` is one replica in the test's process. `test_cluster` adds TLS, a
//! dispatcher and nodes, but runs no jobs. `process_cluster` has separate processes, and runs jobs.

mod alarms;
mod apply;
mod backup_encryption;
mod backup_files;
mod backup_s3;
mod backup_saving;
mod bulk_cancel;
mod class_paths;
mod cluster_init;
mod contexts;
mod coordinator_loss;
mod describe;
mod discovery;
mod doctor;
mod exit;
mod exit_codes;
mod file_modes;
mod flink_leaders;
mod flink_runs;
mod full_store;
mod jars;
mod job_files;
mod job_names;
mod lists;
mod local_files;
mod logs;
mod lone;
mod lost_packages;
mod lost_responses;
mod mirror;
mod moved_replicas;
mod packages;
mod process_cluster;
mod pty;
mod reconcilers;
mod record_output;
mod register;
mod runs;
mod screen;
mod secret_values;
mod secured;
mod snapshots;
mod sockets;
mod submit;
mod test_cluster;
mod tokens;
mod transcript;
mod typed_input;
mod unreadable;
mod user;
mod verdict;
mod without_store;
