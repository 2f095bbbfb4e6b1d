//! Clients that ask again and again, each with one request under way.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use meta_api::pb::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    request_op::Request, response_op::Response,
};
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};
use serde_json::Value;
use tokio::task::JoinSet;
use tonic::Status;

use crate::beside::Span;
use crate::client::{Client, put};
use crate::measured::{Done, Look, told};
use crate::options::{Options, Work};

/// What is not measured at the start: connections, caches, the first growth.
const WARM_UP: Duration = Duration::from_secs(1);
/// What a server does beside may go on after its answer: so long it is measured at least.
const AFTERMATH: Duration = Duration::from_secs(3);
/// Longer than any work takes.
const LEASE_SECONDS: i64 = 60;

/// Lets all clients work for the time that is measured.
pub async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<Value> {
    let measured = Instant::now() + WARM_UP;
    let end = measured + Duration::from_secs(options.seconds.into());
    let span = Arc::new(Span::new(options.beside));
    let mut tasks = JoinSet::new();
    for number in 0..options.clients {
        let client = clients[number as usize % clients.len()].clone();
        tasks.spawn(Worker::new(options.clone(), number, client).run(measured, end, span.clone()));
    }
    tokio::time::sleep_until(measured.into()).await;
    let first_term = term(&clients[0]).await?;
    let mut before = Look::now(&options.pids);
    let mut late = None;
    match options.beside {
        Some(beside) => {
            let due = beside.prepare(options, clients).await?;
            before = Look::now(&options.pids);
            span.begin();
            let enough = Instant::now() + AFTERMATH;
            let done = tokio::time::timeout_at(end.into(), beside.once(options)).await;
            late = Some(due.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep_until(enough.into()).await;
            span.end();
            done.context("the measured time was too short for what is done beside")??;
        }
        None => tokio::time::sleep_until(end.into()).await,
    }
    let after = Look::now(&options.pids);
    let mut done = Done::default();
    while let Some(one) = tasks.join_next().await {
        done.merge(one?);
    }
    let mut row = told(options, &done, &before, &after);
    row["beside_ms"] = late.into();
    row["elections"] = (term(&clients[0]).await? - first_term).into();
    Ok(row)
}

/// Each election, won or not, makes it at least one more.
async fn term(client: &Client) -> Result<u64> {
    let request = RangeRequest { key: Bytes::from_static(b"-"), ..RangeRequest::default() };
    let answer = client.clone().kv.range(request).await?.into_inner();
    Ok(answer.header.map_or(0, |header| header.raft_term))
}

struct Worker {
    options: Arc<Options>,
    number: u32,
    client: Client,
    chance: StdRng,
    value: Bytes,
    /// Revisions of the keys that it alone writes.
    seen: HashMap<u32, i64>,
}

impl Worker {
    fn new(options: Arc<Options>, number: u32, client: Client) -> Self {
        let mut chance = StdRng::seed_from_u64(number.into());
        let mut value = vec![0; options.value_bytes as usize];
        chance.fill_bytes(&mut value);
        Self { options, number, client, chance, value: value.into(), seen: HashMap::new() }
    }

    async fn run(mut self, measured: Instant, end: Instant, span: Arc<Span>) -> Done {
        let mut done = Done::default();
        let pause = self
            .options
            .rate
            .map(|rate| Duration::from_secs(1).mul_f64(f64::from(self.options.clients) / f64::from(rate)));
        // Clients that are due at the same moment would be a burst.
        let mut due = Instant::now() + pause.unwrap_or_default().mul_f64(self.chance.random());
        while due < end && !span.is_over() {
            // A timer that is late is none of the server's time; to wait for the answer before is.
            let mut since = due;
            if due > Instant::now() {
                tokio::time::sleep_until(due.into()).await;
                since = Instant::now();
            }
            let began_within = span.is_now();
            let ended = self.once().await;
            // What ends after the end is not measured: nor is its processor time.
            if due >= measured && Instant::now() < end && (began_within || span.is_now()) {
                done.add(since, ended.map_err(|status| format!("{:?}: {}", status.code(), status.message())));
            }
            due = pause.map_or_else(Instant::now, |pause| due + pause);
        }
        done
    }

    async fn once(&mut self) -> Result<(), Status> {
        match self.options.work {
            Work::Put => {
                let request = put(self.any_key(), self.value.clone());
                self.client.kv.put(request).await.map(drop)
            }
            Work::Get => self.range(None, false).await,
            Work::SerializableGet => self.range(None, true).await,
            Work::Range => self.range(Some(self.options.limit), false).await,
            Work::Txn => self.compare_and_put().await,
            Work::Lease => self.leased().await,
            Work::Watch | Work::IdleWatches | Work::Fill | Work::Grant => {
                Err(Status::internal("no work of requests"))
            }
        }
    }

    fn any_key(&mut self) -> Bytes {
        let number = self.chance.random_range(0..self.options.keys);
        self.options.key(number)
    }

    /// Reads one key, or so many of all that follow it.
    async fn range(&mut self, many: Option<u32>, serializable: bool) -> Result<(), Status> {
        let limit = many.unwrap_or(1);
        let last = self.options.keys.saturating_sub(limit);
        let first = self.chance.random_range(0..=last.min(self.options.keys - 1));
        let mut request =
            RangeRequest { key: self.options.key(first), serializable, ..RangeRequest::default() };
        if many.is_some() {
            request.range_end = self.options.key(self.options.keys);
            request.limit = limit.into();
        }
        let found = self.client.kv.range(request).await?.into_inner().kvs.len();
        match found == limit.min(self.options.keys) as usize {
            true => Ok(()),
            false => Err(Status::internal(format!("{found} keys instead of {limit}"))),
        }
    }

    async fn compare_and_put(&mut self) -> Result<(), Status> {
        let share = (self.options.keys / self.options.clients).max(1);
        let number = self.number * share + self.chance.random_range(0..share);
        let key = self.options.key(number);
        let seen = self.seen.get(&number).copied().unwrap_or(0);
        let request = TxnRequest {
            compare: vec![Compare {
                result: compare::CompareResult::Equal.into(),
                target: compare::CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(compare::TargetUnion::ModRevision(seen)),
                ..Compare::default()
            }],
            success: vec![operation(Request::RequestPut(put(key.clone(), self.value.clone())))],
            failure: vec![operation(Request::RequestRange(RangeRequest { key, ..RangeRequest::default() }))],
        };
        let answer = self.client.kv.txn(request).await?.into_inner();
        // Only the first look at a key that an earlier run wrote can fail.
        let now = match answer.responses.first().and_then(|first| first.response.as_ref()) {
            Some(Response::ResponseRange(found)) => found.kvs.first().map_or(0, |kv| kv.mod_revision),
            _ => answer.header.map_or(0, |header| header.revision),
        };
        self.seen.insert(number, now);
        Ok(())
    }

    async fn leased(&mut self) -> Result<(), Status> {
        let grant = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease = self.client.lease.lease_grant(grant).await?.into_inner().id;
        let request = PutRequest { lease, ..put(self.any_key(), self.value.clone()) };
        self.client.kv.put(request).await?;
        self.client.lease.lease_revoke(LeaseRevokeRequest { id: lease }).await.map(drop)
    }
}

/// One operation of a transaction.
pub fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
