//! Compares queries of a finished run's status in a secured cluster with queries of a job's summary in Nomad, which has no TLS.
//!
//! A server may keep what it has computed for a run. So *repeated* queries ask for the same few runs, and *first* queries ask
//! for each run once. Both are compared with the same queries of Nomad.

use anyhow::{Result, ensure};
use hyper::Method;
use testkit::ClusterOptions;

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use super::setup::Setup;
use crate::clients::{self, Client};
use crate::history::trigger_of_copy;
use crate::load::without_java;
use crate::nomad;

const RUNS: usize = 100;
const WARM_UP_QUERIES: usize = 1_000;
const REPEATED_QUERIES: usize = 15_000;
/// The first queries of a round ask for this many copies of the runs.
const COPIES_PER_ROUND: usize = 40;

/// The processes that are queried, and their results.
struct Queried<'a> {
    name: &'static str,
    addresses: &'a [String],
    max_ratio: f64,
    repeated: Pairs,
    first: Pairs,
}

pub(super) async fn measure(inputs: &Inputs<'_>) -> Result<()> {
    ensure!(nomad::is_installed().await, "Nomad is not installed");
    let nomad = nomad::Servers::start().await?;
    let summaries = nomad.summary_paths(RUNS).await?;
    let setup =
        Setup::start(inputs.bin, &without_java(ClusterOptions::new(3, 1, 1)).set("node.slots", "4")).await?;
    setup.add_finished_runs(RUNS, inputs.rounds * COPIES_PER_ROUND).await?;
    let cluster = &setup.target.cluster;
    let mut queried =
        [("the replicas", &cluster.endpoints, 0.5), ("a dispatcher", &cluster.dispatchers, 1.0)].map(
            |(name, addresses, max_ratio)| Queried {
                name,
                addresses,
                max_ratio,
                repeated: Pairs::default(),
                first: Pairs::default(),
            },
        );
    let real_runs: Vec<_> = paths_of_copy(0).collect();
    for round in 0..inputs.rounds {
        let mut clients = nomad.connect().await?;
        query(&mut clients, &summaries, WARM_UP_QUERIES).await?;
        let peer = cost_of_queries(&nomad.pids(), &mut clients, &summaries, REPEATED_QUERIES).await?;
        let copies = (1 + round * COPIES_PER_ROUND..).take(COPIES_PER_ROUND);
        let new_runs: Vec<_> = copies.flat_map(paths_of_copy).collect();
        for Queried { addresses, repeated, first, .. } in &mut queried {
            let mut clients = setup.connect(addresses).await?;
            query(&mut clients, &real_runs, WARM_UP_QUERIES).await?;
            repeated
                .push(cost_of_queries(&setup.pids, &mut clients, &real_runs, REPEATED_QUERIES).await?, peer);
            first.push(cost_of_queries(&setup.pids, &mut clients, &new_runs, new_runs.len()).await?, peer);
        }
    }
    for Queried { name, max_ratio, repeated, first, .. } in &queried {
        let figure = |kind| format!("a run's status at {name}, {kind} queries, beside Nomad");
        repeated.report(&figure("repeated"), Metric::ServerCpuMicros, Some(*max_ratio));
        first.report(&figure("first"), Metric::ServerCpuMicros, Some(*max_ratio));
        repeated.report(&figure("repeated"), Metric::PerSecond, None);
    }
    nomad.stop().await
}

fn paths_of_copy(copy: usize) -> impl Iterator<Item = String> {
    (0..RUNS).map(move |number| format!("/run-async/{}", trigger_of_copy(copy, number)))
}

async fn cost_of_queries(
    servers: &[u32],
    clients: &mut [Client],
    paths: &[String],
    count: usize,
) -> Result<Cost> {
    Cost::of(servers, count, query(clients, paths, count)).await
}

/// Sends `count` queries, which go through `paths` in a cycle.
async fn query(clients: &mut [Client], paths: &[String], count: usize) -> Result<()> {
    let get = async |client: &mut Client, number: usize| {
        client.send(Method::GET, &paths[number % paths.len()], String::new()).await
    };
    clients::measure(clients, count, get).await.map(drop)
}
