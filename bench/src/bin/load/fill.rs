//! Fills the store for a benchmark: writes each of the `--keys` keys `--versions` times, in batched transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::{TxnRequest, request_op::Request};
use rand::Rng as _;
use tokio::task::JoinSet;

use crate::client::{Client, put};
use crate::options::Options;
use crate::requests::txn_op;

const PUTS_PER_TXN: u32 = 100; // etcd's limit is 128.
const TXNS_IN_FLIGHT: usize = 8;

pub(crate) async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<()> {
    let batches = options.keys.div_ceil(PUTS_PER_TXN);
    let next_batch = Arc::new(AtomicU32::new(0));
    let mut tasks = JoinSet::new();
    for number in 0..TXNS_IN_FLIGHT {
        let (options, next_batch, mut client) =
            (options.clone(), next_batch.clone(), clients[number % clients.len()].clone());
        tasks.spawn(async move {
            loop {
                let batch = next_batch.fetch_add(1, Ordering::Relaxed);
                if batch >= batches * options.versions {
                    return Ok::<(), tonic::Status>(());
                }
                let first = batch % batches * PUTS_PER_TXN; // Each pass over the keys writes one version.
                let keys = first..(first + PUTS_PER_TXN).min(options.keys);
                let puts = keys.map(|key| put(options.key(key), random_value(options.value_bytes)));
                let success = puts.map(|put| txn_op(Request::RequestPut(put))).collect();
                client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
            }
        });
    }
    while let Some(joined) = tasks.join_next().await {
        joined??;
    }
    Ok(())
}

fn random_value(bytes: u32) -> Bytes {
    let mut value = vec![0; bytes as usize];
    rand::rng().fill_bytes(&mut value);
    value.into()
}
