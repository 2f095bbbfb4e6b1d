//! Tests the simulator and its workload, in virtual time.

mod checked_workload;
mod seeds;
mod workload;
