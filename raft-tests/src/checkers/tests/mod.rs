//! Tests each checker on valid histories and on histories with one anomaly, both scripted and random.

mod bad_calls;
mod bad_leases;
mod bad_operators;
mod bad_order;
mod bad_runs;
mod bad_watches;
mod good;
mod random;
mod random_faults;
mod scenario;
