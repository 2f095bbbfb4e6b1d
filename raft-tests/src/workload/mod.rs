//! Runs seeded clients against a `Kv` (etcd's client API) and records their history.
//!
//! | clients | what they do |
//! |---|---|
//! | key-value clients, compactor | read, write and compare-and-set a few hot keys, to maximize conflicts |
//! | watchers | watch from current, past and future revisions, and resume |
//! | lease clients | renew leases on time or late, revoke them, or let them expire |
//! | [`domain`], the *job layer* | simulate the job scheduler's processes and users, with its real transactions |
//!
//! All time comes from `tokio::time` and all randomness from the seed, so a seed is reproducible. A write without a
//! response is recorded as unknown, and is only retried under a precondition.

pub mod domain;
mod env;
mod kv_clients;
mod lease_clients;
pub mod one_core;
pub mod testing;
mod watchers;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

pub use self::domain::{DomainOptions, Truth, unsettled};
pub use self::env::{Client, Connect, Counters, Env, Stage, WorkloadRng};
use self::kv_clients::KvClient;
pub use self::kv_clients::KvOptions;
use self::lease_clients::LeaseClient;

/// The size and mix of the workload.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Number of key-value clients.
    pub kv_clients: usize,
    /// The key-value clients' keys and pace.
    pub kv: KvOptions,
    /// Mean time between two compactions; `None` disables them.
    pub compact_every: Option<Duration>,
    /// Number of watch clients.
    pub watchers: usize,
    /// Number of lease clients.
    pub lease_clients: usize,
    /// The simulated job layer; `None` leaves it out.
    pub domain: Option<DomainOptions>,
}

impl Default for Options {
    fn default() -> Self {
        let pause = Duration::from_millis(150);
        let domain = DomainOptions { nodes: 3, dispatchers: 2, run_users: 2, deployers: 2, pause };
        Self {
            kv_clients: 4,
            kv: KvOptions { keys: 3, pause: Duration::from_millis(30) },
            compact_every: Some(Duration::from_millis(1_500)),
            watchers: 3,
            lease_clients: 3,
            domain: Some(domain),
        }
    }
}

/// Runs all clients until [`Stage::Over`]. `truth` holds the job layer's simulated disks and processes.
///
/// Client ids start at `first_id`. With several hosts, give each host its own ids, and run the job layer on only one.
pub async fn run(env: &Env, truth: &Truth, options: Options, first_id: u64) {
    let mut ids = first_id..;
    let mut client = || env.client(ids.next().expect("the id range is unbounded"));
    let mut tasks: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
    for _ in 0..options.kv_clients {
        tasks.push(Box::pin(KvClient::new(client(), options.kv).run()));
    }
    if let Some(interval) = options.compact_every {
        tasks.push(Box::pin(kv_clients::compact(client(), interval)));
    }
    for _ in 0..options.watchers {
        tasks.push(Box::pin(watchers::watch(client())));
    }
    for _ in 0..options.lease_clients {
        tasks.push(Box::pin(LeaseClient::new(client(), options.kv.pause).run()));
    }
    let first_unused_id = client().id;
    if let Some(domain) = options.domain {
        tasks.push(Box::pin(domain::run(env, truth, domain, first_unused_id)));
    }
    while tasks.next().await.is_some() {}
}
