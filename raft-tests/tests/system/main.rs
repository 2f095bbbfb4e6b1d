//! Tests clusters of real processes under faults.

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
mod store_faults;
