//! Tests clusters of real processes under faults. *Replicas* form the Raft store, *dispatchers* serve the REST API and
//! schedule jobs, and *nodes* (`jobmaster-N`) run them. A *run* is a request for one job, and its *trigger id* is its
//! idempotency key. Jobs are the shell scripts of `testkit::fake_java`. `metactl doctor` checks the stored records.

mod clocks;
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
mod status_history;
mod store_faults;
