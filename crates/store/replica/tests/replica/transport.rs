//! Checks gRPC transport features on every method: compression, the message size limit and `hasleader`.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::pb::health::HealthCheckRequest;
use etcd_api::pb::health::health_client::HealthClient;
use etcd_api::pb::v3electionpb::LeaderRequest;
use etcd_api::pb::v3electionpb::election_client::ElectionClient;
use futures_util::{StreamExt as _, stream};
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Status, Streaming};

use crate::protocol::{NO_HEADERS, call, methods};
use crate::rig::{
    SINGLE_KEY, SingleReplica, ThreeReplicas, assert_rejected, get, put, range, watch_create, within,
};

const NO_LEADER: &str = "etcdserver: no leader";

fn watch(key: &str) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch_create(key, SINGLE_KEY))) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gzip_requests_are_served_on_unary_calls_and_streams() {
    let single = SingleReplica::start().await;
    let channel = single.channel().await;
    let mut watcher = WatchClient::new(channel.clone()).send_compressed(Gzip).accept_compressed(Gzip);
    let mut events = watcher.watch(stream::iter([watch("k")])).await.unwrap().into_inner();
    assert!(within("the watch", events.message()).await.unwrap().unwrap().created);
    let mut kv = KvClient::new(channel.clone()).send_compressed(Gzip).accept_compressed(Gzip);
    for value in ["v".to_owned(), "v".repeat(1 << 20)] {
        put(&mut kv, "k", &value).await;
        assert_eq!(get(&mut kv, "k").await.kvs[0].value, value);
        assert_eq!(within("an event", events.message()).await.unwrap().unwrap().events.len(), 1);
    }
    let mut lease = LeaseClient::new(channel).send_compressed(Gzip);
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
    let renewals = stream::iter([7, 7].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut renewed = lease.lease_keep_alive(renewals).await.unwrap().into_inner();
    for _ in 0..2 {
        assert_eq!(within("a renewal", renewed.message()).await.unwrap().unwrap().ttl, 60);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_limits_the_decompressed_size() {
    let single = SingleReplica::start().await;
    let plain = Grpc::new(single.channel().await);
    let gzip = plain.clone().send_compressed(Gzip);
    // The value alone has the size of the gRPC message limit, 2 MiB (2097152 bytes).
    let large = pb::PutRequest { value: vec![0; 2 << 20].into(), ..Default::default() };
    for (_, path) in methods() {
        let status = call(gzip.clone(), &path, large.clone(), NO_HEADERS).await.expect_err(&path);
        let text = "grpc: received message after decompression larger than max 2097152";
        assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, text), "{path}");
    }
    // The limit also applies to an uncompressed message in a request stream. Encoding adds 5 bytes to the value.
    for path in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let result = call(plain.clone(), path, large.clone(), NO_HEADERS).await;
        assert_rejected(
            result,
            Code::ResourceExhausted,
            "grpc: received message larger than max (2097157 vs. 2097152)",
        );
    }
}

/// The fast path serves small unary requests without tonic. It must still reject an encoding that is not supported.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fast_path_checks_the_encoding_of_an_uncompressed_message() {
    let single = SingleReplica::start().await;
    let grpc = Grpc::new(single.channel().await);
    for (encoding, error) in [("identity", None), ("gzip", None), ("snappy", Some(Code::Unimplemented))] {
        let headers = [("grpc-encoding", encoding)];
        let result = call(grpc.clone(), "/etcdserverpb.KV/Range", range("k", SINGLE_KEY), &headers).await;
        assert_eq!(result.err().map(|status| status.code()), error, "{encoding}");
    }
}

fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

/// Reads a stream to its end and returns its error.
async fn read_to_end<T>(what: &str, mut responses: Streaming<T>) -> Result<(), Status> {
    while within(what, responses.message()).await?.is_some() {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hasleader_ends_open_streams_and_rejects_every_method_without_a_leader() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let channel = three.channel((leader + 1) % 3).await;
    put(&mut KvClient::new(channel.clone()), "k", "v").await;

    // Open one stream of each kind with `hasleader`, and a keep-alive stream without it.
    let mut lease = LeaseClient::new(channel.clone());
    let idle = stream::pending::<pb::LeaseKeepAliveRequest>;
    let renewals = lease.lease_keep_alive(require_leader(idle())).await.unwrap().into_inner();
    let mut unaffected = lease.lease_keep_alive(idle()).await.unwrap().into_inner();
    let requests = require_leader(stream::iter([watch("k")]).chain(stream::pending()));
    let events = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    let mut election = ElectionClient::new(channel.clone());
    // This key makes the election `e` have a leader.
    put(&mut KvClient::new(channel.clone()), "e/1", "v").await;
    let mut leaders = election.observe(require_leader(LeaderRequest { name: "e".into() })).await.unwrap();
    within("the election's leader", leaders.get_mut().message()).await.unwrap();
    let mut health = HealthClient::new(channel.clone());
    let statuses = health.watch(require_leader(HealthCheckRequest::default())).await.unwrap().into_inner();

    // Without a quorum, the streams with `hasleader` end and new calls with it fail. The other stream stays open.
    for i in [leader, (leader + 2) % 3] {
        three.kill(i).await;
    }
    assert_rejected(read_to_end("LeaseKeepAlive", renewals).await, Code::Unavailable, NO_LEADER);
    assert_rejected(read_to_end("Watch", events).await, Code::Unavailable, NO_LEADER);
    assert_rejected(read_to_end("Observe", leaders.into_inner()).await, Code::Unavailable, NO_LEADER);
    assert_rejected(read_to_end("Health.Watch", statuses).await, Code::Unavailable, NO_LEADER);
    for (method, path) in methods() {
        // These methods reject the empty request as invalid before they check for a leader.
        if ["RangeStream", "Proclaim", "Resign", "RoleGrantPermission"].contains(&method) {
            continue;
        }
        let result = call(Grpc::new(channel.clone()), &path, (), &[("hasleader", "true")]).await;
        let status = result.expect_err(&path);
        assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER), "{path}");
    }
    assert!(
        futures_util::FutureExt::now_or_never(unaffected.message()).is_none(),
        "the stream without `hasleader` has ended"
    );
}
