//! Tests the deployment scripts and the operator recipes against real processes.

mod recipes;
mod scripts;
