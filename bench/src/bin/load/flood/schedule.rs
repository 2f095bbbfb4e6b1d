//! Sends a flood's attempts at a fixed rate, and retries those that fail.
//!
//! The rate counts every attempt: a retry whose backoff has passed takes the next slot of the schedule, and a new put takes
//! any other slot. So a server that rejects at once gets the same load as one that lets requests time out. With
//! `--retry-storm`, every slot has a new put, and retries add to the rate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_tests::measurements::Latencies;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};

use super::Flood;

const MAX_RETRIES: u32 = 3;
/// The mean backoff before the first retry. It doubles with each further retry.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);

struct Put {
    key: Bytes,
    retries: u32,
}

/// Sends `rate` attempts a second until the flood ends. Returns how late each was sent, which shows an overloaded generator.
pub(crate) async fn run(flood: Arc<Flood>, rate: u32) -> Latencies {
    let (retry_sender, mut due_retries) = unbounded_channel();
    let send = |connection, put| {
        tokio::spawn(attempt(Arc::clone(&flood), connection, put, retry_sender.clone()));
    };
    let mut lateness = Latencies::default();
    let start = Instant::now();
    let slots = (0..).map(|slot| start + Duration::from_secs(slot) / rate).take_while(|due| *due < flood.end);
    for (connection, due) in slots.enumerate() {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        lateness.push(due.elapsed());
        if flood.options.retry_storm {
            while let Ok(retry) = due_retries.try_recv() {
                send(rand::random_range(0..flood.clients.len()), retry);
            }
        }
        let put = due_retries.try_recv().unwrap_or_else(|_| Put { key: flood.random_key(), retries: 0 });
        send(connection, put);
    }
    lateness
}

async fn attempt(flood: Arc<Flood>, connection: usize, put: Put, due_retries: UnboundedSender<Put>) {
    if flood.attempt(connection, put.key.clone()).await || put.retries == MAX_RETRIES {
        return;
    }
    sleep((FIRST_BACKOFF * 2_u32.pow(put.retries)).mul_f64(rand::random_range(0.5..1.5))).await;
    // Fails only if the flood has ended.
    let _ = due_retries.send(Put { retries: put.retries + 1, ..put });
}
