//! Compares a put and a submission with those of the baseline build, in two secured clusters of the same size.
//!
//! The target allows a difference of 5%, which is less than the speed of a machine drifts. So this comparison has more and
//! shorter rounds than the others.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::PutRequest;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use kv_client::{EtcdOptions, etcd};
use tonic::transport::Channel;

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use crate::clients::{self, CLIENTS};
use crate::load::Target;
use crate::submissions::TeamMember;

const ROUNDS_FACTOR: usize = 3;
const PUTS: usize = 6_000;
const KEYS: usize = 10_000;
const VALUE: &[u8] = &[b'x'; 256];
const CHANNELS_PER_REPLICA: usize = 3;
const SUBMISSIONS: usize = 1_000;

pub(super) async fn measure(inputs: &Inputs<'_>) -> Result<()> {
    let baseline_bin = inputs.baseline.context("pass --baseline")?;
    let (ours, baseline) =
        (Target::start_secured(inputs.bin).await?, Target::start_secured(baseline_bin).await?);
    let rounds = inputs.rounds * ROUNDS_FACTOR;
    let puts = take_turns(rounds, &ours, &baseline, cost_of_put).await?;
    puts.report("a put, beside the baseline build", Metric::CpuMicros, Some(1.05));

    let ours = (&ours, TeamMember::create(&ours, inputs.bin).await?);
    let baseline = (&baseline, TeamMember::create(&baseline, baseline_bin).await?);
    let cost = async |(target, member): &(&Target, TeamMember<'_>)| cost_of_submission(target, member).await;
    let submissions = take_turns(rounds, &ours, &baseline, cost).await?;
    submissions.report("a submission, beside the baseline build", Metric::CpuMicros, Some(1.05));
    Ok(())
}

/// Measures both builds in each round, after a round that warms them up.
async fn take_turns<T>(
    rounds: usize,
    ours: &T,
    baseline: &T,
    cost: impl AsyncFn(&T) -> Result<Cost>,
) -> Result<Pairs> {
    cost(ours).await?;
    cost(baseline).await?;
    let mut pairs = Pairs::default();
    // The order never changes, so that each cluster has rested equally long. One that is measured twice in a row seems cheaper.
    for _ in 0..rounds {
        pairs.push(cost(ours).await?, cost(baseline).await?);
    }
    Ok(pairs)
}

async fn cost_of_put(target: &Target) -> Result<Cost> {
    let (cluster, mut channels) = (&target.cluster, Vec::new());
    for endpoint in cluster.endpoints.iter().cycle().take(CHANNELS_PER_REPLICA * cluster.endpoints.len()) {
        channels.push(etcd::channel(&cluster.url(endpoint), &EtcdOptions::default(), &cluster.connector())?);
    }
    let mut clients: Vec<_> = channels.into_iter().cycle().take(CLIENTS).map(KvClient::new).collect();
    let put = async |client: &mut KvClient<Channel>, _| {
        let key = format!("load/{:05}", rand::random_range(0..KEYS)).into();
        client.put(PutRequest { key, value: Bytes::from_static(VALUE), ..PutRequest::default() }).await?;
        Ok(())
    };
    clients::measure(&mut clients, CLIENTS, put).await?; // Opens the connections.
    Cost::of(&target.pids(""), PUTS, clients::measure(&mut clients, PUTS, put)).await
}

async fn cost_of_submission(target: &Target, member: &TeamMember<'_>) -> Result<Cost> {
    let mut clients = member.connect().await?;
    Cost::of(&target.pids(""), SUBMISSIONS, member.submit_on(&mut clients, SUBMISSIONS)).await
}
