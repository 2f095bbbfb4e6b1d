//! Tests whole clusters under faults, and the simulator with its workload.

mod checked_workload;
mod duplicates;
mod failover;
mod frozen;
mod kept;
mod leader_deaths;
mod outage;
mod package_faults;
mod read_your_runs;
mod reattach;
mod rounds;
mod run_cases;
mod run_costs;
mod run_deletes;
mod run_faults;
mod shared_cluster;
mod simulation;
mod store_faults;
mod workload;
