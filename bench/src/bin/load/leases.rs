//! Grants many leases, each with one key, and waits for them to expire.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use tokio::task::JoinSet;

use crate::client::{Client, put};
use crate::options::Options;

const GRANTS_IN_FLIGHT: u32 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The times at which the first grant started and the last one completed.
pub(crate) struct GrantPeriod {
    pub first: Instant,
    pub last: Instant,
}

/// Grants `--leases` leases with a TTL of `ttl_seconds`, and attaches a key to each.
pub(crate) async fn grant(
    options: &Arc<Options>,
    clients: &[Client],
    ttl_seconds: u32,
) -> Result<GrantPeriod> {
    let first = Instant::now();
    let next_lease = Arc::new(AtomicU32::new(0));
    let mut tasks = JoinSet::new();
    for number in 0..GRANTS_IN_FLIGHT as usize {
        let (options, next_lease, mut client) =
            (options.clone(), next_lease.clone(), clients[number % clients.len()].clone());
        tasks.spawn(async move {
            loop {
                let number = next_lease.fetch_add(1, Ordering::Relaxed);
                if number >= options.leases {
                    return Ok::<(), tonic::Status>(());
                }
                let request = LeaseGrantRequest { ttl: ttl_seconds.into(), id: 0 };
                let lease = client.lease.lease_grant(request).await?.into_inner().id;
                let key = format!("leased/{number:09}").into();
                client.kv.put(PutRequest { lease, ..put(key, Bytes::new()) }).await?;
            }
        });
    }
    while let Some(joined) = tasks.join_next().await {
        joined?.context("a lease was not granted")?;
    }
    Ok(GrantPeriod { first, last: Instant::now() })
}

pub(crate) async fn wait_until_expired(mut client: Client) -> Result<()> {
    let (key, range_end) = (Bytes::from_static(b"leased/"), Bytes::from_static(b"leased0")); // The prefix.
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    while client.kv.range(request.clone()).await?.into_inner().count > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
