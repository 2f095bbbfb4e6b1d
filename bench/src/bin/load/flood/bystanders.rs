//! Sends a few small puts without retries, during a flood and after it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until};
use tonic::transport::Channel;

use super::attempt::{self, Failure};
use crate::client::{endpoint, open, put};
use crate::options::Options;

const INTERVAL: Duration = Duration::from_millis(100);
/// A replica without authentication tells callers apart by their address.
const LIGHT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// A client with one connection to each member, of which each put takes a random one.
pub(crate) struct LightClient(Vec<KvClient<Channel>>);

pub(crate) struct LightPuts {
    pub sent: usize,
    pub acknowledged: usize,
}

impl LightClient {
    /// Connects as another caller than the flood.
    pub(crate) async fn connect(options: &Options) -> Result<Self> {
        Self::connect_from(options, Some(LIGHT_ADDRESS)).await
    }

    async fn connect_from(options: &Options, source: Option<IpAddr>) -> Result<Self> {
        let mut members = Vec::new();
        for (number, address) in (0..).zip(&options.endpoints) {
            let channel = open(options, endpoint(options, number)?.local_address(source)).await;
            members.push(KvClient::new(channel.with_context(|| format!("connecting to {address}"))?));
        }
        Ok(Self(members))
    }

    pub(crate) async fn put_until(&self, end: Instant) -> LightPuts {
        let (mut ticks, mut puts) = (interval(INTERVAL), JoinSet::new());
        while ticks.tick().await < end {
            self.send(&mut puts);
        }
        let results = puts.join_all().await;
        LightPuts { sent: results.len(), acknowledged: results.iter().flatten().count() }
    }

    fn send(&self, puts: &mut JoinSet<Result<(), Failure>>) {
        let member = self.0[rand::random_range(0..self.0.len())].clone();
        puts.spawn(attempt::put(member, put(Bytes::from_static(b"light"), Bytes::from_static(&[0; 256]))));
    }
}

/// Returns the time from `flood_end` to the acknowledgement of a later put, or `None` after [`RECOVERY_TIMEOUT`]. The puts
/// come from the flood's address, so that a server's preference for other callers cannot hide its backlog.
pub(crate) async fn recovery(options: &Options, flood_end: Instant) -> Result<Option<Duration>> {
    let client = LightClient::connect_from(options, None).await?;
    sleep_until(flood_end).await;
    let (mut ticks, mut puts) = (interval(INTERVAL), JoinSet::new());
    while flood_end.elapsed() < RECOVERY_TIMEOUT {
        tokio::select! {
            _ = ticks.tick() => client.send(&mut puts),
            Some(joined) = puts.join_next() => {
                if joined?.is_ok() {
                    return Ok(Some(flood_end.elapsed()));
                }
            }
        }
    }
    Ok(None)
}
