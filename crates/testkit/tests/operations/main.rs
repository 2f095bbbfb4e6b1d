//! Tests the deployment scripts and the operator recipes against real processes.

mod coordinator;
mod harness;
mod health;
mod pasted;
mod recipes;
mod scripts;
