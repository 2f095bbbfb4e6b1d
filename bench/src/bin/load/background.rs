//! Runs one background operation (`--beside`), such as a compaction, during the load. The load generator then measures
//! only the requests that begin or end while the operation's [`Window`] is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use etcd_api::pb::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::leases;
use crate::options::Options;

const KEYS_PER_PAGE: i64 = 50_000;
/// The TTL of the leases that expire together. It must exceed the time needed to grant them all.
const LEASE_SECONDS: u32 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum BackgroundOp {
    /// Read every key.
    Read,
    /// Compact all history.
    Compact,
    /// Defragment one member.
    Defragment,
    /// Stream a snapshot.
    Snapshot,
    /// Wait for many leases to expire together.
    Expire,
}

impl BackgroundOp {
    /// Does the unmeasured setup, and returns the earliest time at which the operation could complete. Only `Expire` has
    /// a setup: it grants the leases and waits until the first one is due. It can complete once the last one is due.
    pub(crate) async fn prepare(self, options: &Arc<Options>, clients: &[Client]) -> Result<Instant> {
        if self != Self::Expire {
            return Ok(Instant::now());
        }
        let granted = leases::grant(options, clients, LEASE_SECONDS).await?;
        let ttl = Duration::from_secs(LEASE_SECONDS.into());
        tokio::time::sleep_until((granted.first + ttl).into()).await;
        Ok(granted.last + ttl)
    }

    /// Runs the operation on its own thread and connection, so that its large responses do not delay the measured clients.
    pub(crate) async fn run(self, options: &Arc<Options>) -> Result<()> {
        let (sender, result) = oneshot::channel();
        let options = options.clone();
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from);
            // Fails only if the caller has timed out.
            let _ = sender.send(runtime.and_then(|runtime| runtime.block_on(self.execute(&options))));
        });
        result.await?
    }

    async fn execute(self, options: &Options) -> Result<()> {
        let mut client = Client::connect(options, 0).await?;
        match self {
            Self::Read => read_all_keys(options, client).await?,
            Self::Compact => {
                let request = RangeRequest { key: options.key(0), ..RangeRequest::default() };
                let revision =
                    client.kv.range(request).await?.into_inner().header.map_or(0, |header| header.revision);
                client.kv.compact(CompactionRequest { revision, physical: true }).await?;
            }
            Self::Defragment => drop(client.maintenance.defragment(DefragmentRequest {}).await?),
            Self::Snapshot => {
                let mut blocks = client.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
                while blocks.message().await?.is_some() {}
            }
            Self::Expire => leases::wait_until_expired(client).await?,
        }
        Ok(())
    }
}

async fn read_all_keys(options: &Options, mut client: Client) -> Result<()> {
    let mut key = options.key(0);
    loop {
        let range_end = options.key(options.keys);
        let request = RangeRequest { key, range_end, limit: KEYS_PER_PAGE, ..RangeRequest::default() };
        let response = client.kv.range(request).await?.into_inner();
        match response.kvs.last() {
            Some(last) if response.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(()),
        }
    }
}

/// The measurement window: the whole run, or only the time of a background operation. Holds one of the states below.
#[derive(Debug)]
pub(crate) struct Window(AtomicU8);

const BEFORE: u8 = 0;
const DURING: u8 = 1;
const AFTER: u8 = 2;

impl Window {
    /// The window starts open unless there is a background operation.
    pub(crate) fn new(operation: Option<BackgroundOp>) -> Self {
        Self(AtomicU8::new(if operation.is_some() { BEFORE } else { DURING }))
    }

    pub(crate) fn begin(&self) {
        self.0.store(DURING, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.0.store(AFTER, Ordering::Relaxed);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DURING
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed) == AFTER
    }
}
