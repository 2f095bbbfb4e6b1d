//! Tests each invariant with a scenario that violates it, and all of them with legal scenarios.

mod bad_logs;
mod bad_states;
mod good;
mod rig;
