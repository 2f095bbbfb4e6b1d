//! Supervises a job that runs on Flink: on a session cluster (`session`), or in processes of its own (`application`).
//!
//! While Flink has the job, both run these tasks side by side:
//!
//! | task | what it does |
//! |---|---|
//! | `monitor` | records the job's state and what it waits for, and returns its end |
//! | `snapshots` | records its checkpoints, and executes the requests for savepoints and stops |
//! | `sampler` | publishes its metrics, and records its problems |
//! | `rescale` | brings it to the parallelism in its record |
//!
//! `tests/node/flink` runs all of this against a fake Flink.

pub(super) mod application;
mod condition;
mod departures;
mod disk;
mod follower;
mod graph;
mod held;
mod local_state;
mod main_method;
mod monitor;
mod moving;
mod observer;
mod onsets;
mod operations;
mod report;
mod rescale;
mod sampler;
pub(super) mod session;
mod shutdown;
mod siblings;
mod snapshots;
pub(super) mod standby;
mod submit;
mod task_managers;
mod vertices;
mod watchdog;

pub(super) use self::local_state::report_local_state;
pub(super) use self::moving::prepare_move;
pub(super) use self::shutdown::has_closed_its_tasks;
pub(super) use self::watchdog::Watchdog;
