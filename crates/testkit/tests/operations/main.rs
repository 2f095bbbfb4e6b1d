//! Tests the deployment scripts and the operator recipes against real processes.

mod harness;
mod health;
mod pasted;
mod recipes;
mod scripts;
