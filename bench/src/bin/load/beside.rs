//! Something that a server does once beside the load. Only what clients asked for meanwhile is measured.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use meta_api::pb::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::leases;
use crate::options::Options;

/// Keys of one answer of a full read.
const PAGE: i64 = 50_000;
/// Of leases that end together: longer than it takes to grant them.
const LEASE_SECONDS: u32 = 15;

/// What is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Beside {
    /// Every key is read.
    Read,
    /// All history is forgotten.
    Compact,
    /// A member defragments.
    Defragment,
    /// A snapshot is saved.
    Snapshot,
    /// Leases end that were granted in one go.
    Expire,
}

impl Beside {
    /// What is not measured yet; when it ought to be done if it took no time.
    pub async fn prepare(self, options: &Arc<Options>, clients: &[Client]) -> Result<Instant> {
        if self != Self::Expire {
            return Ok(Instant::now());
        }
        let granted = leases::grant(options, clients, LEASE_SECONDS).await?;
        let length = Duration::from_secs(LEASE_SECONDS.into());
        tokio::time::sleep_until((granted.first + length).into()).await;
        Ok(granted.last + length)
    }

    /// Does it. With a thread and a connection of its own, for what it takes in must not hold up those who are measured.
    pub async fn once(self, options: &Arc<Options>) -> Result<()> {
        let (to, done) = oneshot::channel();
        let options = options.clone();
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from);
            // Nobody hears it whose time is over.
            let _ = to.send(runtime.and_then(|runtime| runtime.block_on(self.through_one(&options))));
        });
        done.await?
    }

    async fn through_one(self, options: &Options) -> Result<()> {
        let mut client = Client::connect(options, 0).await?;
        match self {
            Self::Read => read(options, client).await?,
            Self::Compact => {
                let all = RangeRequest { key: options.key(0), ..RangeRequest::default() };
                let revision =
                    client.kv.range(all).await?.into_inner().header.map_or(0, |header| header.revision);
                client.kv.compact(CompactionRequest { revision, physical: true }).await?;
            }
            Self::Defragment => drop(client.maintenance.defragment(DefragmentRequest {}).await?),
            Self::Snapshot => {
                let mut blocks = client.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
                while blocks.message().await?.is_some() {}
            }
            Self::Expire => leases::gone(client).await?,
        }
        Ok(())
    }
}

async fn read(options: &Options, mut client: Client) -> Result<()> {
    let mut key = options.key(0);
    loop {
        let range_end = options.key(options.keys);
        let request = RangeRequest { key, range_end, limit: PAGE, ..RangeRequest::default() };
        let answer = client.kv.range(request).await?.into_inner();
        match answer.kvs.last() {
            Some(last) if answer.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(()),
        }
    }
}

/// When operations count: always, or while something is done beside them.
#[derive(Debug)]
pub struct Span(AtomicU8);

const BEFORE: u8 = 0;
const DURING: u8 = 1;
const AFTER: u8 = 2;

impl Span {
    /// One that has begun, unless something is to be done.
    pub fn new(beside: Option<Beside>) -> Self {
        Self(AtomicU8::new(if beside.is_some() { BEFORE } else { DURING }))
    }

    /// From now on they count.
    pub fn begin(&self) {
        self.0.store(DURING, Ordering::Relaxed);
    }

    /// From now on they do not.
    pub fn end(&self) {
        self.0.store(AFTER, Ordering::Relaxed);
    }

    /// True while they count.
    pub fn is_now(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DURING
    }

    /// True when there is nothing more to measure.
    pub fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed) == AFTER
    }
}
