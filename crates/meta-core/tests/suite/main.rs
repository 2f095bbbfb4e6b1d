//! The state machine from outside: against a naive model, against etcd's recorded answers, and its checkpoints.

mod against_model;
mod auth;
mod builder;
mod checkpoints;
mod fixed_answers;
mod increments;
mod leases;
mod pinned;
mod rig;
mod settled_once;
mod strategies;
