//! Queries and checks the replicas of a rolling upgrade, through this version's client library.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_client::{EtcdKv, EtcdOptions, Kv};
use kv_types::{PutRequest, RangeRequest, Revision};

use crate::replica::Replica;
use crate::writer::{PREFIX, Writer};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Store {
    addresses: Vec<String>,
    replicas: Vec<EtcdKv>, // One client for each replica, without failover.
}

impl Store {
    pub(crate) fn new(replicas: &[Replica]) -> anyhow::Result<Self> {
        let addresses: Vec<String> = replicas.iter().map(|replica| replica.client_address.clone()).collect();
        let connect = |address| EtcdKv::connect([address], EtcdOptions::default());
        let replicas = addresses.iter().map(connect).collect::<Result<_, _>>()?;
        Ok(Self { addresses, replicas })
    }

    /// Returns a client that fails over between all replicas.
    pub(crate) fn client(&self) -> anyhow::Result<EtcdKv> {
        // Longer than an election on a busy machine.
        let options = EtcdOptions { call_timeout: TIMEOUT / 2, ..EtcdOptions::default() };
        Ok(EtcdKv::connect(&self.addresses, options)?)
    }

    /// Waits until each replica serves a linearizable read.
    pub(crate) async fn wait_until_all_serve(&self, processes: &mut [Replica]) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        for (replica, process) in self.replicas.iter().zip(processes) {
            while let Err(error) = replica.range(RangeRequest::get("any")).await {
                process.ensure_running()?;
                ensure!(Instant::now() < deadline, "{} does not serve: {error}", process.client_address);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Checks that all replicas have the same keys at one revision, and at least one key for each write that the
    /// store has acknowledged. Returns the number of keys.
    pub(crate) async fn check_consistency(&self, writer: &Writer) -> anyhow::Result<usize> {
        let acknowledged = writer.next_acknowledged().await?;
        let newest = self.replicas[0].range(RangeRequest::get("any")).await?.revision;
        let mut first = None;
        for (replica, address) in self.replicas.iter().zip(&self.addresses) {
            let read = read_at(replica, newest).await.with_context(|| address.clone())?;
            let first = first.get_or_insert_with(|| read.clone());
            ensure!(read == *first, "{address} differs at revision {newest} from {}", self.addresses[0]);
        }
        let keys = first.context("there are replicas")?;
        ensure!(
            keys.len() >= acknowledged,
            "{acknowledged} writes were acknowledged, but only {} keys exist",
            keys.len()
        );
        Ok(keys.len())
    }

    pub(crate) fn check_metactl(&self, binaries: &Path) -> anyhow::Result<()> {
        let mut command = Command::new(binaries.join("metactl"));
        command.args(["--endpoints", &self.addresses.join(","), "get", "--prefix", PREFIX, "--limit", "1"]);
        let output = command.output().with_context(|| format!("starting {command:?}"))?;
        let read = String::from_utf8_lossy(&output.stdout).starts_with(PREFIX);
        ensure!(read, "{command:?}: {} {}", output.status, String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    async fn status(&self, replica: usize) -> anyhow::Result<pb::StatusResponse> {
        let mut client = MaintenanceClient::connect(format!("http://{}", self.addresses[replica])).await?;
        Ok(client.status(pb::StatusRequest {}).await?.into_inner())
    }

    /// Waits until the first replica knows a leader, and returns the leader's position in the list of replicas.
    async fn leader(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let first = self.status(0).await?;
            for replica in 0..self.replicas.len() {
                if self.status(replica).await?.header.unwrap_or_default().member_id == first.leader {
                    return Ok(replica);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("no replica leads within {TIMEOUT:?}")
    }

    /// Overwrites one key through `replica`, so that the running replicas write a checkpoint and purge their Raft logs.
    pub(crate) async fn fill_log(&self, replica: usize) -> anyhow::Result<()> {
        let request =
            PutRequest { key: "filler".into(), value: vec![0; 64 << 10].into(), ..PutRequest::default() };
        for _ in 0..100 {
            let written = self.replicas[replica].put(request.clone()).await?;
            self.replicas[replica].compact(written.revision).await?; // Keeps the state smaller than the log.
        }
        Ok(())
    }

    pub(crate) async fn move_leader(&self, target: usize) -> anyhow::Result<()> {
        let leader = self.leader().await?;
        let target_id = self.status(target).await?.header.unwrap_or_default().member_id;
        let mut client = MaintenanceClient::connect(format!("http://{}", self.addresses[leader])).await?;
        client.move_leader(pb::MoveLeaderRequest { target_id }).await.context("MoveLeader")?;
        Ok(())
    }

    /// Polls the first `count` replicas for `duration`, and returns the highest feature level (format version) seen.
    pub(crate) async fn highest_level_within(&self, count: usize, duration: Duration) -> anyhow::Result<u32> {
        let (deadline, mut highest) = (Instant::now() + duration, 0);
        while Instant::now() < deadline {
            for replica in 0..count {
                highest = highest.max(self.status(replica).await?.feature_level);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(highest)
    }

    pub(crate) async fn wait_for_level(&self, level: u32) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        for replica in 0..self.replicas.len() {
            loop {
                let reported = self.status(replica).await?.feature_level;
                if reported == level {
                    break;
                }
                ensure!(Instant::now() < deadline, "{} stays at level {reported}", self.addresses[replica]);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// Reads the writer's keys and values from the replica's local state, once it has reached `revision`.
async fn read_at(replica: &EtcdKv, revision: Revision) -> anyhow::Result<Vec<(bytes::Bytes, bytes::Bytes)>> {
    let deadline = Instant::now() + TIMEOUT;
    let request = RangeRequest { revision, serializable: true, ..RangeRequest::prefix(PREFIX) };
    loop {
        match replica.range(request.clone()).await {
            Ok(reply) => {
                return Ok(reply.value.kvs.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect());
            }
            // The replica may not have applied the revision yet.
            Err(error) => {
                ensure!(Instant::now() < deadline, "cannot read revision {revision}: {error}")
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
