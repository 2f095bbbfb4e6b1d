//! Runs the workloads in which each client has one request in flight. With a *background operation* (`--beside`), such
//! as a compaction, only the requests that overlap that operation count. Its duration is the measurement *window*.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    request_op::Request, response_op::Response,
};
use etcd_api::status::TOO_MANY_REQUESTS;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::task::JoinSet;
use tonic::Status;

use crate::background::Window;
use crate::client::{Client, describe, put};
use crate::metrics::{Outcomes, Usage, report};
use crate::options::{Options, Workload};

const UNMEASURED_WARM_UP: Duration = Duration::from_secs(1);
/// The shortest measurement of a background operation, because the server may continue the operation after its response.
const MIN_WINDOW: Duration = Duration::from_secs(3);
const LEASE_SECONDS: i64 = 60; // Outlasts any single operation.

/// Runs `options.clients` workers, which share the connections in `clients`, and returns the report.
pub(crate) async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<Value> {
    let measure_from = Instant::now() + UNMEASURED_WARM_UP;
    let end = measure_from + Duration::from_secs(options.seconds.into());
    let window = Arc::new(Window::new(options.background_op));
    let mut tasks = JoinSet::new();
    for number in 0..options.clients {
        let client = clients[number as usize % clients.len()].clone();
        tasks.spawn(Worker::new(options.clone(), number, client).run(measure_from, end, window.clone()));
    }
    tokio::time::sleep_until(measure_from.into()).await;
    let first_term = term(&clients[0]).await?;
    let mut before = Usage::sample(&options.pids);
    let mut background_op_ms = None;
    match options.background_op {
        Some(operation) => {
            let earliest_completion = operation.prepare(options, clients).await?; // Usually now.
            before = Usage::sample(&options.pids);
            window.begin();
            let min_window_end = Instant::now() + MIN_WINDOW;
            let result = tokio::time::timeout_at(end.into(), operation.run(options)).await;
            background_op_ms = Some(earliest_completion.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep_until(min_window_end.into()).await;
            window.end();
            result.context("the background operation did not complete: raise --seconds")??;
        }
        None => tokio::time::sleep_until(end.into()).await,
    }
    let after = Usage::sample(&options.pids);
    let mut outcomes = Outcomes::default();
    while let Some(joined) = tasks.join_next().await {
        outcomes.merge(joined?);
    }
    let mut row = report(options, &outcomes, &before, &after);
    row["beside_ms"] = background_op_ms.into();
    row["elections"] = (term(&clients[0]).await? - first_term).into();
    Ok(row)
}

/// Returns the current Raft term. Every election raises it, even one that fails.
async fn term(client: &Client) -> Result<u64> {
    let request = RangeRequest { key: Bytes::from_static(b"-"), ..RangeRequest::default() };
    let response = client.clone().kv.range(request).await?.into_inner();
    Ok(response.header.map_or(0, |header| header.raft_term))
}

struct Worker {
    options: Arc<Options>,
    number: u32,
    client: Client,
    rng: StdRng,
    value: Bytes,
    /// The last known mod revision of each key that only this client writes.
    mod_revisions: HashMap<u32, i64>,
}

impl Worker {
    fn new(options: Arc<Options>, number: u32, client: Client) -> Self {
        let mut rng = StdRng::seed_from_u64(number.into());
        let mut value = vec![0; options.value_bytes as usize];
        rng.fill_bytes(&mut value);
        Self { options, number, client, rng, value: value.into(), mod_revisions: HashMap::new() }
    }

    async fn run(mut self, measure_from: Instant, end: Instant, window: Arc<Window>) -> Outcomes {
        let mut outcomes = Outcomes::default();
        // `--rate` is the total of all clients. Without it, a client sends as soon as it has the previous response.
        let interval = self
            .options
            .rate
            .map(|rate| Duration::from_secs(1).mul_f64(f64::from(self.options.clients) / f64::from(rate)));
        // A random offset keeps the clients from sending in bursts.
        let mut send_at = Instant::now() + interval.unwrap_or_default().mul_f64(self.rng.random());
        while send_at < end && !window.is_over() {
            // To avoid coordinated omission, a wait for the previous response counts as latency. Oversleeping does not.
            let mut timed_from = send_at;
            if send_at > Instant::now() {
                tokio::time::sleep_until(send_at.into()).await;
                timed_from = Instant::now();
            }
            let began_in_window = window.is_open();
            let result = self.send_request().await;
            // An operation that completes after `end` is not counted, because its CPU time is not measured either.
            let is_measured =
                send_at >= measure_from && Instant::now() < end && (began_in_window || window.is_open());
            // A rejection counts even in the warm-up, where all clients start at once.
            let is_rejected = result.as_ref().is_err_and(|status| status.message() == TOO_MANY_REQUESTS);
            if is_measured || is_rejected {
                outcomes.add(timed_from, result.map_err(|status| describe(&status)));
            }
            send_at = interval.map_or_else(Instant::now, |interval| send_at + interval);
        }
        outcomes
    }

    async fn send_request(&mut self) -> Result<(), Status> {
        match self.options.workload {
            Workload::Put => {
                let request = put(self.random_key(), self.value.clone());
                self.client.kv.put(request).await.map(drop)
            }
            Workload::Get => self.range(None, false).await,
            Workload::SerializableGet => self.range(None, true).await,
            Workload::Range => self.range(Some(self.options.limit), false).await,
            Workload::Txn => self.compare_and_put().await,
            Workload::Lease => self.lease_cycle().await,
            Workload::Flood | Workload::Watch | Workload::IdleWatches | Workload::Fill | Workload::Grant => {
                Err(Status::internal("not a request workload"))
            }
        }
    }

    fn random_key(&mut self) -> Bytes {
        let number = self.rng.random_range(0..self.options.keys);
        self.options.key(number)
    }

    /// Reads one key, or a range of `range_len` keys.
    async fn range(&mut self, range_len: Option<u32>, serializable: bool) -> Result<(), Status> {
        let limit = range_len.unwrap_or(1);
        let max_first = self.options.keys.saturating_sub(limit);
        let first = self.rng.random_range(0..=max_first.min(self.options.keys - 1));
        let mut request =
            RangeRequest { key: self.options.key(first), serializable, ..RangeRequest::default() };
        if range_len.is_some() {
            request.range_end = self.options.key(self.options.keys);
            request.limit = limit.into();
        }
        let found = self.client.kv.range(request).await?.into_inner().kvs.len();
        let is_complete = found == limit.min(self.options.keys) as usize;
        if is_complete { Ok(()) } else { Err(Status::internal(format!("{found} keys instead of {limit}"))) }
    }

    async fn compare_and_put(&mut self) -> Result<(), Status> {
        let keys_per_client = (self.options.keys / self.options.clients).max(1);
        let key_number = self.number * keys_per_client + self.rng.random_range(0..keys_per_client);
        let key = self.options.key(key_number);
        let expected = self.mod_revisions.get(&key_number).copied().unwrap_or(0);
        let request = TxnRequest {
            compare: vec![Compare {
                result: compare::CompareResult::Equal.into(),
                target: compare::CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(compare::TargetUnion::ModRevision(expected)),
                ..Compare::default()
            }],
            success: vec![txn_op(Request::RequestPut(put(key.clone(), self.value.clone())))],
            failure: vec![txn_op(Request::RequestRange(RangeRequest { key, ..RangeRequest::default() }))],
        };
        let response = self.client.kv.txn(request).await?.into_inner();
        // The compare fails only on the first access to a key that an earlier benchmark wrote.
        let mod_revision = match response.responses.first().and_then(|first| first.response.as_ref()) {
            Some(Response::ResponseRange(found)) => found.kvs.first().map_or(0, |kv| kv.mod_revision),
            _ => response.header.map_or(0, |header| header.revision),
        };
        self.mod_revisions.insert(key_number, mod_revision);
        Ok(())
    }

    async fn lease_cycle(&mut self) -> Result<(), Status> {
        let grant = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease = self.client.lease.lease_grant(grant).await?.into_inner().id;
        let request = PutRequest { lease, ..put(self.random_key(), self.value.clone()) };
        self.client.kv.put(request).await?;
        self.client.lease.lease_revoke(LeaseRevokeRequest { id: lease }).await.map(drop)
    }
}

pub(crate) fn txn_op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
