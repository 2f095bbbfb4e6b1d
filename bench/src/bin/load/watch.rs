//! Measures the latency from a put to its event, on many streams that each watch all keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::client::{Client, connect_watches, put};
use crate::metrics::{Outcomes, Usage, report};
use crate::options::Options;

const DEFAULT_PUTS_PER_SECOND: u32 = 100;
const UNMEASURED_WARM_UP: Duration = Duration::from_secs(1);
const NEXT_EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The send time of each put, in nanoseconds since `start`. The first 8 bytes of a value are its put's index in `nanos`.
struct SendTimes {
    start: Instant,
    nanos: Vec<AtomicU64>,
    warm_up_puts: usize,
}

/// Opens `--clients` watch streams, sends the puts through `clients`, and waits until each stream has received every event. A
/// missing event is an error. The report also has the latency of the puts.
pub(crate) async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<Value> {
    let rate = options.rate.unwrap_or(DEFAULT_PUTS_PER_SECOND);
    let warm_up_puts = (UNMEASURED_WARM_UP.as_secs_f64() * f64::from(rate)) as usize;
    let puts = warm_up_puts + (rate * options.seconds) as usize;
    let watch_clients = connect_watches(options).await?;
    let mut streams = Vec::new();
    for number in 0..options.clients as usize {
        let mut client = watch_clients[number % watch_clients.len()].clone();
        streams.push(open(&mut client, options).await?);
    }
    let nanos = (0..puts).map(|_| AtomicU64::new(0)).collect();
    let sent = Arc::new(SendTimes { start: Instant::now(), nanos, warm_up_puts });
    let mut receivers = JoinSet::new();
    for stream in streams {
        receivers.spawn(receive_events(stream, sent.clone()));
    }
    let mut before = Usage::sample(&options.pids);
    let mut writes = JoinSet::new();
    let mut put_outcomes = Outcomes::default();
    for number in 0..puts {
        let send_at = sent.start + Duration::from_secs(1).mul_f64(number as f64 / f64::from(rate));
        tokio::time::sleep_until(send_at.into()).await;
        if number == warm_up_puts {
            before = Usage::sample(&options.pids);
        }
        let (options, sent, mut client) =
            (options.clone(), sent.clone(), clients[number % clients.len()].clone());
        writes.spawn(async move {
            let mut value = vec![0; options.value_bytes as usize];
            value[..8].copy_from_slice(&(number as u64).to_le_bytes());
            let key = options.key(number as u32 % options.keys);
            let sent_at = Instant::now();
            sent.nanos[number].store((sent_at - sent.start).as_nanos() as u64, Ordering::Relaxed);
            let response = client.kv.put(put(key, value.into())).await;
            (number, sent_at.elapsed(), response)
        });
    }
    while let Some(write) = writes.join_next().await {
        let (number, latency, response) = write?;
        response.context("a put failed")?;
        if number >= warm_up_puts {
            put_outcomes.latencies.push(latency);
        }
    }
    let mut events = Outcomes::default();
    while let Some(joined) = receivers.join_next().await {
        events.merge(joined??);
    }
    let mut row = report(options, &events, &before, &Usage::sample(&options.pids));
    row["put_p50_us"] = (put_outcomes.latencies.percentile(50).as_secs_f64() * 1e6).into();
    row["put_p99_us"] = (put_outcomes.latencies.percentile(99).as_secs_f64() * 1e6).into();
    Ok(row)
}

async fn open(client: &mut WatchClient<Channel>, options: &Options) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: options.key(0),
        range_end: options.key(options.keys),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // Keeps the request stream open, because closing it would end the watch.
    let requests = stream::iter([request]).chain(stream::pending());
    let mut stream = client.watch(requests).await?.into_inner();
    let first = stream.message().await?.context("a watch ended at once")?;
    ensure!(first.created && !first.canceled, "a watch was rejected: {}", first.cancel_reason);
    Ok(stream)
}

/// Receives one event for each put, and records their latencies.
async fn receive_events(mut stream: Streaming<WatchResponse>, sent: Arc<SendTimes>) -> Result<Outcomes> {
    let (mut outcomes, mut count) = (Outcomes::default(), 0);
    while count < sent.nanos.len() {
        let next = tokio::time::timeout(NEXT_EVENT_TIMEOUT, stream.message()).await;
        let message = next.with_context(|| format!("only {count} of {} events came", sent.nanos.len()))??;
        let received_at = sent.start.elapsed();
        for event in message.context("a watch ended")?.events {
            let value = event.kv.context("an event without a key")?.value;
            let number = value.get(..8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes);
            let number = number.context("an event is from another writer")? as usize;
            count += 1;
            if number >= sent.warm_up_puts {
                let sent_at = Duration::from_nanos(sent.nanos[number].load(Ordering::Relaxed));
                outcomes.latencies.push(received_at.saturating_sub(sent_at));
            }
        }
    }
    Ok(outcomes)
}
