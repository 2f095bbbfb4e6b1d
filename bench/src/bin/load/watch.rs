//! Streams that watch all keys while a few clients write them: how long an event takes from its put to each stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use meta_api::pb::etcdserverpb::watch_client::WatchClient;
use meta_api::pb::etcdserverpb::watch_request::RequestUnion;
use meta_api::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use serde_json::Value;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::client::{Client, connect_watches, put};
use crate::measured::{Done, Look, told};
use crate::options::Options;

/// Puts a second if nothing else is said.
const RATE: u32 = 100;
/// Puts that are not measured.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the last event may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// When each put was sent, in nanoseconds since `begun`; its number is in the value.
struct Sent {
    begun: Instant,
    at: Vec<AtomicU64>,
    /// The first that counts.
    measured: usize,
}

/// Opens the streams, writes, and waits until each has heard of everything. An event that is missing is an error. The
/// object has the puts' own times beside it.
pub async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<Value> {
    let rate = options.rate.unwrap_or(RATE);
    let measured = (WARM_UP.as_secs_f64() * f64::from(rate)) as usize;
    let puts = measured + (rate * options.seconds) as usize;
    let watches = connect_watches(options).await?;
    let mut streams = Vec::new();
    for number in 0..options.clients as usize {
        let mut client = watches[number % watches.len()].clone();
        streams.push(created(&mut client, options).await?);
    }
    let at = (0..puts).map(|_| AtomicU64::new(0)).collect();
    let sent = Arc::new(Sent { begun: Instant::now(), at, measured });
    let mut heard = JoinSet::new();
    for stream in streams {
        heard.spawn(hear(stream, sent.clone()));
    }
    let mut before = Look::now(&options.pids);
    let mut writes = JoinSet::new();
    let mut written = Done::default();
    for number in 0..puts {
        let due = sent.begun + Duration::from_secs(1).mul_f64(number as f64 / f64::from(rate));
        tokio::time::sleep_until(due.into()).await;
        if number == measured {
            before = Look::now(&options.pids);
        }
        let (options, sent, mut client) =
            (options.clone(), sent.clone(), clients[number % clients.len()].clone());
        writes.spawn(async move {
            let mut value = vec![0; options.value_bytes as usize];
            value[..8].copy_from_slice(&(number as u64).to_le_bytes());
            let key = options.key(number as u32 % options.keys);
            let since = Instant::now();
            sent.at[number].store((since - sent.begun).as_nanos() as u64, Ordering::Relaxed);
            let answer = client.kv.put(put(key, value.into())).await;
            (number, since.elapsed(), answer)
        });
    }
    while let Some(write) = writes.join_next().await {
        let (number, length, answer) = write?;
        answer.context("a put failed")?;
        if number >= measured {
            written.lengths.push(length);
        }
    }
    let mut events = Done::default();
    while let Some(one) = heard.join_next().await {
        events.merge(one??);
    }
    let mut row = told(options, &events, &before, &Look::now(&options.pids));
    row["put_p50_us"] = (written.lengths.percentile(50).as_secs_f64() * 1e6).into();
    row["put_p99_us"] = (written.lengths.percentile(99).as_secs_f64() * 1e6).into();
    Ok(row)
}

async fn created(client: &mut WatchClient<Channel>, options: &Options) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: options.key(0),
        range_end: options.key(options.keys),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The stream stays open for as long as its requests do not end.
    let requests = stream::iter([request]).chain(stream::pending());
    let mut stream = client.watch(requests).await?.into_inner();
    let first = stream.message().await?.context("a watch ended at once")?;
    ensure!(first.created && !first.canceled, "a watch was refused: {}", first.cancel_reason);
    Ok(stream)
}

/// Takes events until the last put is there.
async fn hear(mut stream: Streaming<WatchResponse>, sent: Arc<Sent>) -> Result<Done> {
    let (mut done, mut count) = (Done::default(), 0);
    while count < sent.at.len() {
        let next = tokio::time::timeout(PATIENCE, stream.message()).await;
        let message = next.with_context(|| format!("only {count} of {} events came", sent.at.len()))??;
        let now = sent.begun.elapsed();
        for event in message.context("a watch ended")?.events {
            let value = event.kv.context("an event without a key")?.value;
            let number = value.get(..8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes);
            let number = number.context("an event of somebody else")? as usize;
            count += 1;
            if number >= sent.measured {
                let since = Duration::from_nanos(sent.at[number].load(Ordering::Relaxed));
                done.lengths.push(now.saturating_sub(since));
            }
        }
    }
    Ok(done)
}
