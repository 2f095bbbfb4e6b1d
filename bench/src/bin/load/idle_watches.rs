//! Opens one watch for each key, and measures the servers' memory while they are all open.

use anyhow::{Context as _, Result, ensure};
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::pb::etcdserverpb::{WatchCreateRequest, WatchRequest};
use futures_util::{StreamExt as _, stream};
use serde_json::Value;

use crate::client::connect_watches;
use crate::metrics::{Outcomes, Usage, report};
use crate::options::Options;

/// Spreads the watches evenly over `--clients` gRPC streams, and keeps them open for `--seconds`.
pub(crate) async fn run(options: &Options) -> Result<Value> {
    let (clients, before) = (connect_watches(options).await?, Usage::sample(&options.pids));
    let mut streams = Vec::new();
    for number in 0..options.clients {
        let create = |key| {
            let create = WatchCreateRequest { key: options.key(key), ..WatchCreateRequest::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let requests: Vec<_> = (number..options.keys).step_by(options.clients as usize).map(create).collect();
        let (count, mut client) = (requests.len(), clients[number as usize % clients.len()].clone());
        let mut responses = client.watch(stream::iter(requests).chain(stream::pending())).await?.into_inner();
        for _ in 0..count {
            let response = responses.message().await?.context("a watch stream ended")?;
            let is_accepted = response.created && !response.canceled;
            ensure!(is_accepted, "a watch was rejected: {}", response.cancel_reason);
        }
        streams.push(responses); // Dropping the stream would cancel its watches.
    }
    tokio::time::sleep(std::time::Duration::from_secs(options.seconds.into())).await;
    Ok(report(options, &Outcomes::default(), &before, &Usage::sample(&options.pids)))
}
