//! Sends one put with a deadline, and classifies its failure.

use std::time::Duration;

use etcd_api::pb::etcdserverpb::PutRequest;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::status::{NO_LEADER, REQUEST_TIMED_OUT, TOO_MANY_REQUESTS};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::client::describe;

pub(crate) const DEADLINE: Duration = Duration::from_secs(2);

pub(crate) enum Failure {
    Rejected,
    TimedOut,
    NoLeader,
    Other(String),
}

/// Succeeds only if the put is acknowledged within [`DEADLINE`], which the server learns from `grpc-timeout`.
pub(crate) async fn put(mut kv: KvClient<Channel>, put: PutRequest) -> Result<(), Failure> {
    let sent_at = Instant::now();
    let mut request = Request::new(put);
    request.set_timeout(DEADLINE);
    // tonic's own timer starts only when the request leaves the channel's queue.
    let status = match timeout(DEADLINE, kv.put(request)).await {
        Ok(Ok(_)) if sent_at.elapsed() <= DEADLINE => return Ok(()),
        Ok(Err(status)) if sent_at.elapsed() <= DEADLINE => status,
        _ => return Err(Failure::TimedOut),
    };
    Err(match (status.code(), status.message()) {
        (_, TOO_MANY_REQUESTS) => Failure::Rejected,
        (_, NO_LEADER) => Failure::NoLeader,
        (Code::DeadlineExceeded, _) | (_, REQUEST_TIMED_OUT) => Failure::TimedOut,
        _ => Failure::Other(describe(&status)),
    })
}
