//! Simulates the job layer (the "domain"). Users upload *packages* (sets of files) and submit *runs* (requests to start
//! a job). *Dispatchers* accept the runs and place their jobs on *nodes*, which store the packages and run the jobs.
//!
//! Only the store and the *planners* are real: the functions of `records` that turn a request into a transaction with
//! preconditions. A disk is a map, an HTTP request is a function call, and a crash drops the process's future.
//! `Truth` is the world outside the store, such as the disks. `Process::run` calls `work` again after each restart.

mod coordinator;
mod dispatcher;
mod job;
mod kept;
mod node;
mod process;
mod register;
mod settled;
mod truth;
mod users;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use records::record::Role;

use self::dispatcher::Dispatcher;
use self::kept::KeptAttempts;
use self::node::Node;
use self::process::Process;
pub use self::settled::unsettled;
pub use self::truth::Truth;
use self::users::RunUser;
use super::env::Env;

/// The size of the simulated job layer.
#[derive(Debug, Clone, Copy)]
pub struct DomainOptions {
    /// Number of nodes, which run jobs and are not Raft members.
    pub nodes: usize,
    /// Number of dispatchers.
    pub dispatchers: usize,
    /// Number of users that submit runs.
    pub run_users: usize,
    /// Number of users that create and remove packages.
    pub deployers: usize,
    /// Mean pause between two requests of a user.
    pub pause: Duration,
}

const JOBS_PER_NODE: u32 = 3;

/// Runs the job layer until the simulation ends. Client ids start at `first_id`.
pub async fn run(env: &Env, truth: &Truth, options: DomainOptions, first_id: u64) {
    let mut ids = first_id..;
    let mut client = || env.client(ids.next().expect("the id range is unbounded"));
    let mut tasks: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
    for number in 1..=options.nodes {
        let process = Process { name: format!("n{number}"), role: Role::Jobmaster, slots: JOBS_PER_NODE };
        let kept = KeptAttempts::default(); // The job processes that keep running when the node loses its lease.
        let work = move |session| Node::new(session, truth.clone(), env.clone(), kept.clone()).work();
        tasks.push(Box::pin(process.run(client(), work)));
    }
    for number in 1..=options.dispatchers {
        let process = Process { name: format!("d{number}"), role: Role::Dispatcher, slots: 0 };
        let work = |session| Dispatcher { session, truth: truth.clone(), env: env.clone() }.work();
        tasks.push(Box::pin(process.run(client(), work)));
    }
    for _ in 0..options.run_users {
        tasks.push(Box::pin(RunUser::new(client(), truth.clone(), options.pause).run()));
    }
    for _ in 0..options.deployers {
        tasks.push(Box::pin(users::deploy(client(), truth.clone(), options.pause)));
    }
    tasks.push(Box::pin(users::inspect(client(), truth.clone(), options.pause * 2)));
    while tasks.next().await.is_some() {}
}
