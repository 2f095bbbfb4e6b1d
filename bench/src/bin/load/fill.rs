//! Writes every key, in batched transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;
use bytes::Bytes;
use meta_api::pb::etcdserverpb::{TxnRequest, request_op::Request};
use rand::RngCore as _;
use tokio::task::JoinSet;

use crate::client::{Client, put};
use crate::options::Options;
use crate::requests::operation;

/// Puts per transaction. etcd's limit is 128.
const BATCH: u32 = 100;
/// The number of transactions in flight.
const CONCURRENCY: usize = 8;

/// Writes each key `--versions` times.
pub async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<()> {
    let batches = options.keys.div_ceil(BATCH);
    let next = Arc::new(AtomicU32::new(0));
    let mut tasks = JoinSet::new();
    for number in 0..CONCURRENCY {
        let (options, next, mut client) =
            (options.clone(), next.clone(), clients[number % clients.len()].clone());
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= batches * options.versions {
                    return Ok::<(), tonic::Status>(());
                }
                let first = number % batches * BATCH;
                let keys = first..(first + BATCH).min(options.keys);
                let puts = keys.map(|key| put(options.key(key), value(options.value_bytes)));
                let success = puts.map(|put| operation(Request::RequestPut(put))).collect();
                client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
            }
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

fn value(bytes: u32) -> Bytes {
    let mut value = vec![0; bytes as usize];
    rand::rng().fill_bytes(&mut value);
    value.into()
}
