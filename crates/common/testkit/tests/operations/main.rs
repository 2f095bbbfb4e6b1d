//! Tests the deployment scripts and the manual's procedures against real processes.

mod coordinator;
mod harness;
mod health;
mod pasted;
mod recipes;
mod scripts;
mod watcher;
