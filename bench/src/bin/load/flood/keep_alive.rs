//! Holds leases during a flood, and renews them as etcd's Go client does.
//!
//! That client checks twice a second whether a third of the TTL has passed since the last response, and then sends a renewal
//! at every check until it gets one. It reopens a broken stream, and gives the lease up after a whole TTL without a response.

use std::time::Duration;

use anyhow::{Context as _, Result};
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use futures_util::stream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::transport::Channel;

use crate::client::{endpoint, open};
use crate::options::Options;

pub(crate) const LEASES: u32 = 6;
const TTL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The task that holds each lease. It ends when its lease is lost.
pub(crate) struct Leases(Vec<JoinHandle<()>>);

impl Leases {
    /// Each lease has its own connection, from the flood's address.
    pub(crate) async fn grant(options: &Options) -> Result<Self> {
        let mut holders = Vec::new();
        for number in 0..LEASES {
            let mut client = LeaseClient::new(open(options, endpoint(options, number)?).await?);
            let request = LeaseGrantRequest { ttl: TTL.as_secs().try_into()?, id: 0 };
            let id = client.lease_grant(request).await.context("granting a lease")?.into_inner().id;
            holders.push(tokio::spawn(hold(client, id)));
        }
        Ok(Self(holders))
    }

    pub(crate) fn lost(&self) -> usize {
        self.0.iter().filter(|holder| holder.is_finished()).count()
    }
}

async fn hold(mut client: LeaseClient<Channel>, id: i64) {
    let renewed_at = watch::Sender::new(Instant::now());
    let renew = async {
        while renew_until_expired(&mut client, id, &renewed_at).await.is_err() {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = renew => {}
        () = overdue(renewed_at.subscribe()) => {}
    }
}

/// Returns when the last renewal is a TTL ago.
async fn overdue(mut renewed_at: watch::Receiver<Instant>) {
    loop {
        let deadline = *renewed_at.borrow_and_update() + TTL;
        if !matches!(timeout_at(deadline, renewed_at.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Renews the lease on one stream until the server reports that it has expired. Fails if the stream breaks.
async fn renew_until_expired(
    client: &mut LeaseClient<Channel>,
    id: i64,
    renewed_at: &watch::Sender<Instant>,
) -> Result<(), Status> {
    let requests = stream::unfold(renewed_at.subscribe(), move |renewed_at| async move {
        loop {
            sleep(CHECK_INTERVAL).await;
            if renewed_at.borrow().elapsed() >= TTL / 3 {
                return Some((LeaseKeepAliveRequest { id }, renewed_at));
            }
        }
    });
    let mut responses = client.lease_keep_alive(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if response.ttl <= 0 {
            return Ok(());
        }
        renewed_at.send_replace(Instant::now());
    }
    Err(Status::unavailable("the server closed the stream"))
}
