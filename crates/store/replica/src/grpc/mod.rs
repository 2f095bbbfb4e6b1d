//! Implements etcd's gRPC services, which translate requests into commands and reads.

mod auth;
mod cluster;
mod concurrency;
mod fast_path;
mod health;
mod kv;
mod lease;
mod maintenance;
pub(crate) mod snapshot;
mod stored_range;
mod watch;

use std::pin::Pin;
use std::sync::Arc;

use etcd_api::pb::etcdserverpb::auth_server::AuthServer;
use etcd_api::pb::etcdserverpb::cluster_server::ClusterServer;
use etcd_api::pb::etcdserverpb::kv_server::{Kv as _, KvServer};
use etcd_api::pb::etcdserverpb::lease_server::LeaseServer;
use etcd_api::pb::etcdserverpb::maintenance_server::MaintenanceServer;
use etcd_api::pb::etcdserverpb::watch_server::WatchServer;
use etcd_api::pb::health::health_server::HealthServer;
use etcd_api::pb::v3electionpb::election_server::ElectionServer;
use etcd_api::pb::v3lockpb::lock_server::LockServer;
use prost::Message;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::codegen::BoxFuture;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tower::Service as _;

use self::concurrency::{election, lock, wait_queue};
use self::fast_path::body_slot::BodySlot;
use self::fast_path::chunked::Chunking;
use self::fast_path::unary::{self, Chunks, RequestBody};
use crate::context::Context;

pub(crate) use kv::KvService;

/// The path prefix of the KV service, which receives most calls.
pub(crate) const KV_PATH: &str = "/etcdserverpb.KV/";

/// Makes a generated server accept gzip, and limits its request messages before and after decompression. A macro,
/// because the generated servers share no trait.
///
/// Responses are never compressed: tonic would compress for every client that merely advertises gzip.
macro_rules! configured {
    ($server:expr, $max_bytes:expr) => {
        $server.accept_compressed(CompressionEncoding::Gzip).max_decoding_message_size($max_bytes)
    };
}

fn kv(service: KvService) -> KvServer<KvService> {
    let max_bytes = service.0.limits.message_bytes();
    configured!(KvServer::new(service), max_bytes)
}

/// Serves a call to the KV service, on the fast path where possible and otherwise through tonic.
pub(crate) fn serve_kv<B: RequestBody>(
    service: KvService,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, !> {
    if let Err(denied) = service.0.admit_path(&request) {
        return Box::pin(std::future::ready(Ok(denied.into_http())));
    }
    match request.uri().path().strip_prefix(KV_PATH) {
        Some("Put") => serve_unary(service, request, |service, request| service.put(request)),
        Some("Range") => serve_unary(service, request, |service, request| {
            Box::pin(service.range_response(request, fast_path::chunked::Chunking::IfLarge))
        }),
        Some("Txn") => serve_unary(service, request, |service, request| {
            Box::pin(service.txn_response(request, Chunking::IfLarge))
        }),
        Some("DeleteRange") => serve_unary(service, request, |service, request| {
            Box::pin(service.delete_response(request, Chunking::IfLarge))
        }),
        _ => kv(service).call(request),
    }
}

/// A handler of one KV method.
type Method<Q, A> = for<'s> fn(&'s KvService, Request<Q>) -> ResponseFuture<'s, A>;
type ResponseFuture<'s, A> = Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 's>>;

fn serve_unary<B: RequestBody, Q: Message + Default + 'static, A: Chunks>(
    service: KvService,
    request: http::Request<B>,
    method: Method<Q, A>,
) -> BoxFuture<http::Response<Body>, !> {
    Box::pin(async move {
        let max_bytes = service.0.limits.message_bytes();
        let call = |request| method(&service, request);
        match unary::serve(request, max_bytes, call).await {
            Ok(response) => Ok(response),
            Err(mut unhandled) => {
                let slot = BodySlot::default();
                unhandled.extensions_mut().insert(slot.clone());
                Ok(slot.apply(kv(service).call(unhandled).await?))
            }
        }
    })
}

/// Builds the routes of all gRPC services.
pub(crate) fn routes(context: &Arc<Context>) -> Routes {
    let queues = wait_queue::WaitQueues {
        context: context.clone(),
        kv: KvService(context.clone()),
        lease: lease::LeaseService::new(context.clone()),
    };
    let watch = WatchServer::new(watch::WatchService(context.clone()));
    let lease = LeaseServer::new(queues.lease.clone());
    let cluster = ClusterServer::new(cluster::ClusterService(context.clone()));
    let maintenance = MaintenanceServer::new(maintenance::MaintenanceService(context.clone()));
    let auth = AuthServer::new(auth::AuthService(context.clone()));
    let lock = LockServer::new(lock::LockService(queues.clone()));
    let election = ElectionServer::new(election::ElectionService(queues));
    let health = HealthServer::new(health::HealthService(context.clone()));
    let largest = context.limits.message_bytes();
    let mut routes = Routes::builder();
    routes
        .add_service(kv(KvService(context.clone())))
        .add_service(configured!(watch, largest))
        .add_service(configured!(lease, largest))
        .add_service(configured!(cluster, largest))
        .add_service(configured!(maintenance, largest))
        .add_service(configured!(auth, largest))
        .add_service(configured!(lock, largest))
        .add_service(configured!(election, largest))
        .add_service(configured!(health, largest));
    routes.routes()
}
