//! Writes new keys continuously during a rolling upgrade of the replicas, and keeps a lease alive. A failed request fails
//! the test. Only while the test kills replicas does it allow the writer to retry a request that got no response.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kv_client::{EtcdKv, Kv, KvError};
use kv_types::{Compare, Op, PutRequest, RangeRequest, Txn};
use tokio::task::JoinHandle;

use crate::store::Store;

pub(crate) const PREFIX: &str = "mixed/";
const LEASED_KEY: &str = "leased";
const LEASE_ID: i64 = 77;
const LEASE_TTL: Duration = Duration::from_secs(10);
const WRITES_PER_RENEWAL: usize = 20;
/// Pause between two writes, which keeps the load low.
const PAUSE: Duration = Duration::from_millis(5);
/// Timeout of a write, including its retries.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Writer {
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    retries_allowed: Arc<AtomicBool>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Writer {
    pub(crate) async fn start(store: &Store) -> anyhow::Result<Self> {
        let client = store.client()?;
        client.lease_grant(LEASE_ID, LEASE_TTL).await?;
        let key = PutRequest { key: LEASED_KEY.into(), lease: LEASE_ID, ..PutRequest::default() };
        client.put(key).await?;
        let (acknowledged, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let retries_allowed = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(write_until_stopped(
            client,
            acknowledged.clone(),
            stop.clone(),
            retries_allowed.clone(),
        ));
        Ok(Self { acknowledged, stop, retries_allowed, task })
    }

    pub(crate) fn allow_retries(&self, allow: bool) {
        self.retries_allowed.store(allow, Ordering::SeqCst);
    }

    /// Waits until the store acknowledges another write, and returns the number of acknowledged writes.
    pub(crate) async fn next_acknowledged(&self) -> anyhow::Result<usize> {
        let (before, deadline) = (self.acknowledged.load(Ordering::SeqCst), Instant::now() + TIMEOUT);
        loop {
            let total = self.acknowledged.load(Ordering::SeqCst);
            if total > before {
                return Ok(total);
            }
            ensure!(!self.task.is_finished(), "the writer exited because a request failed");
            ensure!(Instant::now() < deadline, "timed out waiting for an acknowledged write");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Stops writing, and checks that each acknowledged write was applied exactly once and that the lease survived.
    /// Returns the number of writes.
    pub(crate) async fn stop(self, store: &Store) -> anyhow::Result<usize> {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await??;
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        let client = store.client()?;
        let found = client.range(RangeRequest::prefix(PREFIX)).await?.value;
        ensure!(found.kvs.len() == acknowledged, "{acknowledged} acknowledged, {} stored", found.kvs.len());
        for (number, kv) in found.kvs.iter().enumerate() {
            ensure!(
                kv.key == key(number) && kv.value == value(number) && kv.version == 1,
                "unexpected key, value or version: {kv:?}"
            );
        }
        let leased = client.range(RangeRequest::get(LEASED_KEY)).await?.value.count;
        ensure!(leased == 1, "the key on the lease is gone");
        Ok(acknowledged)
    }
}

async fn write_until_stopped(
    client: EtcdKv,
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    retries_allowed: Arc<AtomicBool>,
) -> anyhow::Result<()> {
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        // If a put was applied but its response was lost, the comparison keeps the retry from applying it again.
        let put = Txn {
            compare: vec![Compare::absent(key(number))],
            success: vec![Op::put(key(number), value(number))],
            failure: vec![],
        };
        let written = call_with_retries(&retries_allowed, || client.txn(put.clone())).await;
        written.inspect_err(|error| eprintln!("write {number} failed: {error}"))?;
        number += 1;
        acknowledged.store(number, Ordering::SeqCst);
        if number.is_multiple_of(WRITES_PER_RENEWAL) {
            call_with_retries(&retries_allowed, || client.lease_keep_alive(LEASE_ID))
                .await?
                .context("the lease expired although it was renewed")?;
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn call_with_retries<T, F>(retries_allowed: &AtomicBool, request: impl Fn() -> F) -> Result<T, KvError>
where
    F: Future<Output = Result<T, KvError>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match request().await {
            Err(KvError::Unknown(_) | KvError::NotSent(_))
                if retries_allowed.load(Ordering::SeqCst) && Instant::now() < deadline =>
            {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

fn key(number: usize) -> String {
    format!("{PREFIX}{number:08}")
}

fn value(number: usize) -> String {
    format!("value {number} {}", "x".repeat(number % 300))
}
