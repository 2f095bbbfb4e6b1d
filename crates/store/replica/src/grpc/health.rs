//! Implements `grpc.health.v1`. The status is SERVING once the replica has joined and may serve its state.
//!
//! As in etcd, only the empty service name, which stands for the whole server, is known.

use std::pin::Pin;
use std::sync::Arc;

use consensus::RaftStatus;
use etcd_api::pb::health::health_check_response::ServingStatus;
use etcd_api::pb::health::health_server::Health;
use etcd_api::pb::health::{HealthCheckRequest, HealthCheckResponse};
use futures_util::{Stream, StreamExt, stream};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

use crate::context::Context;
use crate::rpc::Reply;
use crate::rpc::deadline::requires_leader;
use crate::rpc::leader_loss::ResponseStream;

/// Handles `grpc.health.v1.Health`.
#[derive(Clone)]
pub(crate) struct HealthService(pub(crate) Arc<Context>);

fn is_serving(status: &RaftStatus) -> bool {
    status.serving && !status.is_joining()
}

fn health_response(serving: bool) -> HealthCheckResponse {
    let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Reply<HealthCheckResponse> {
        self.0.admit_local(&request)?;
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(health_response(is_serving(&self.0.status.borrow()))))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Reply<Self::WatchStream> {
        self.0.admit_local(&request)?;
        let statuses = if request.get_ref().service.is_empty() {
            self.changes()
        } else {
            // The protocol keeps the stream open, in case the service is registered later.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            stream::iter([Ok(unknown)]).chain(stream::pending()).boxed()
        };
        let statuses = statuses.take_until(self.0.shutdown.clone().cancelled_owned()).boxed();
        Ok(Response::new(self.0.while_leader_is_known(requires_leader(request.metadata()), statuses)))
    }
}

impl HealthService {
    /// Streams the current status and each change of it.
    fn changes(&self) -> ResponseStream<HealthCheckResponse> {
        let mut last = None;
        let changes = WatchStream::new(self.0.status.clone()).filter_map(move |status| {
            let serving = is_serving(&status);
            let changed = last.replace(serving) != Some(serving);
            std::future::ready(changed.then(|| Ok(health_response(serving))))
        });
        changes.boxed()
    }
}
