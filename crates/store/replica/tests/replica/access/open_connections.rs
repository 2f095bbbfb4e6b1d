//! Checks that open watches and connections lose access with their user or certificate, and that others keep it.

use std::time::{Duration, SystemTime};

use etcd_api::pb::authpb::permission::Type;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::v3electionpb::LeaderRequest;
use etcd_api::pb::v3electionpb::election_client::ElectionClient;
use futures_util::StreamExt as _;
use testkit::pki::TestPki;
use tls_kit::Role;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use super::{Store, add_user, enable_auth, log_in, write};
use crate::gateway::client::Exchange;
use crate::rig::{MIN_BCRYPT_COST, SINGLE_KEY, SingleReplica, WatchStream, watch_create, within};

const KEY: &str = "/job/a";
const READS_JOBS: &[(Type, &str, &str)] = &[(Type::Read, "/job/", "/job0")];

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

async fn watch(channel: Channel, token: &str, key: &str) -> Streaming<pb::WatchResponse> {
    let create = pb::watch_request::RequestUnion::CreateRequest(watch_create(key, SINGLE_KEY));
    let requests = futures_util::stream::iter([pb::WatchRequest { request_union: Some(create) }]);
    let mut client = WatchClient::new(channel);
    let mut responses = client.watch(with_token(token, requests)).await.unwrap().into_inner();
    assert!(!next(&mut responses).await.canceled);
    responses
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    within("a watch response", responses.message()).await.unwrap().unwrap()
}

#[track_caller]
fn assert_canceled(response: &pb::WatchResponse, reason: &str) {
    assert!(response.canceled && response.cancel_reason.contains(reason), "{reason}: {response:?}");
}

#[tokio::test]
async fn a_watch_ends_with_its_users_permission_and_other_watches_continue() {
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    let mut auth = AuthClient::new(admin.clone());
    enable_auth(admin.clone()).await;
    let watch_as = async |name: &str| {
        watch(store.anonymous(), &log_in(store.anonymous(), name, name).await.unwrap(), KEY).await
    };
    let mut bystander = watch_as("alice").await;
    let mut node = WatchStream::open(store.as_role(Role::Node)).await;
    node.watch(KEY, SINGLE_KEY).await;
    for (name, reason) in [
        ("deleted", "invalid auth token"),
        ("new-password", "invalid auth token"),
        ("role-revoked", "permission denied"),
        ("role-deleted", "permission denied"),
        ("permission-revoked", "permission denied"),
    ] {
        add_user(admin.clone(), name, READS_JOBS).await;
        let mut responses = watch_as(name).await;
        let (user, role) = (name.to_owned(), name.to_owned());
        let changed = match name {
            "deleted" => auth.user_delete(pb::AuthUserDeleteRequest { name: user }).await.map(drop),
            "new-password" => {
                let request = pb::AuthUserChangePasswordRequest {
                    name: user,
                    password: "new".into(),
                    ..Default::default()
                };
                auth.user_change_password(request).await.map(drop)
            }
            "role-revoked" => {
                auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: user, role }).await.map(drop)
            }
            "role-deleted" => auth.role_delete(pb::AuthRoleDeleteRequest { role }).await.map(drop),
            _ => {
                let request = pb::AuthRoleRevokePermissionRequest {
                    role,
                    key: "/job/".into(),
                    range_end: "/job0".into(),
                };
                auth.role_revoke_permission(request).await.map(drop)
            }
        };
        changed.unwrap();
        assert_eq!(write(&admin, KEY, &[]).await, Code::Ok);
        let (canceled, delivered) = (next(&mut responses).await, next(&mut bystander).await);
        assert_canceled(&canceled, reason);
        assert_eq!(delivered.events.len(), 1, "{name}");
        assert!(canceled.header.unwrap().revision < delivered.header.unwrap().revision, "{name}");
        assert_eq!(node.next().await.events.len(), 1, "{name}");
    }
}

#[tokio::test]
async fn a_frozen_cluster_serves_no_store_user() {
    const MARKER: &str = "/cluster-frozen/1";
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    enable_auth(admin.clone()).await;
    let token = log_in(store.anonymous(), "alice", "alice").await.unwrap();
    let read = async || {
        let range = pb::RangeRequest { key: KEY.into(), ..Default::default() };
        let by_token = KvClient::new(store.anonymous()).range(with_token(&token, range.clone())).await;
        [by_token, KvClient::new(store.as_user("alice")).range(range).await]
    };
    assert_eq!(write(&admin, MARKER, &[]).await, Code::Ok);
    for denial in read().await.map(Result::unwrap_err) {
        assert!(denial.code() == Code::PermissionDenied && denial.message().contains("frozen"), "{denial:?}");
    }
    let unfreeze = pb::DeleteRangeRequest { key: MARKER.into(), ..Default::default() };
    KvClient::new(admin).delete_range(unfreeze).await.unwrap();
    assert!(read().await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_certificates_watch_outlasts_a_new_password_and_ends_without_a_write() {
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    let mut auth = AuthClient::new(admin.clone());
    enable_auth(admin.clone()).await;
    let mut alice = WatchStream::open(store.as_user("alice")).await;
    alice.watch(KEY, SINGLE_KEY).await;
    let request = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: "new".into(),
        ..Default::default()
    };
    auth.user_change_password(request).await.unwrap();
    assert_eq!(write(&admin, KEY, &[]).await, Code::Ok);
    assert_eq!(alice.next().await.events.len(), 1);
    auth.user_delete(pb::AuthUserDeleteRequest { name: "alice".into() }).await.unwrap();
    assert_canceled(&alice.next().await, "permission denied");
}

#[tokio::test]
async fn a_watch_that_lags_gets_nothing_that_was_written_after_its_user_was_deleted() {
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    enable_auth(admin.clone()).await;
    let mut alice = WatchStream::open(store.as_user("alice")).await;
    alice.watch(KEY, SINGLE_KEY).await;
    // More than the stream's queue and HTTP/2's windows hold while the client does not read.
    let (mut kv, mut last_permitted) = (KvClient::new(admin.clone()), 0);
    for _ in 0..24 {
        let put = pb::PutRequest { key: KEY.into(), value: vec![0; 1 << 20].into(), ..Default::default() };
        last_permitted = kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
    }
    AuthClient::new(admin.clone())
        .user_delete(pb::AuthUserDeleteRequest { name: "alice".into() })
        .await
        .unwrap();
    assert_eq!(write(&admin, KEY, &[]).await, Code::Ok);
    let mut response = alice.next().await;
    while let Some(event) = response.events.last() {
        assert!(event.kv.as_ref().unwrap().mod_revision <= last_permitted);
        response = alice.next().await;
    }
    assert_canceled(&response, "permission denied");
}

#[tokio::test]
async fn enabling_authentication_ends_anonymous_watches_and_observers() {
    let mut single = SingleReplica::start_with(|options| options.bcrypt_cost = MIN_BCRYPT_COST).await;
    let channel = single.channel().await;
    let mut grpc = WatchStream::open(channel.clone()).await;
    grpc.watch("k", SINGLE_KEY).await;
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let mut gateway = Exchange::post(single.replica.client_addr(), "watch", create).await;
    assert_eq!(gateway.message().await["result"]["created"], true);
    single.put("election/1", "leader").await;
    let mut elections = ElectionClient::new(channel.clone());
    let mut observer =
        elections.observe(LeaderRequest { name: "election".into() }).await.unwrap().into_inner();
    within("the leader", observer.message()).await.unwrap().unwrap();

    enable_auth(channel).await;
    assert_canceled(&grpc.next().await, "user name is empty");
    assert_eq!(gateway.message().await["result"]["canceled"], true);
    let ended = within("the end", observer.message()).await.unwrap_err();
    assert!(ended.message().contains("user name is empty"), "{ended}");
}

#[tokio::test]
async fn as_etcd_a_watch_outlasts_its_permission() {
    let single = SingleReplica::start_with(|options| {
        options.bcrypt_cost = MIN_BCRYPT_COST;
        options.tls.etcd_compatible = true;
    })
    .await;
    let channel = single.channel().await;
    let mut anonymous = WatchStream::open(channel.clone()).await;
    anonymous.watch(KEY, SINGLE_KEY).await;
    enable_auth(channel.clone()).await;
    let token = log_in(channel.clone(), "root", "root").await.unwrap();
    assert_eq!(write(&channel, KEY, &[("token", &token)]).await, Code::Ok);
    assert_eq!(anonymous.next().await.events.len(), 1);
}

#[tokio::test]
async fn an_applications_watch_ends_with_its_token() {
    let store = Store::secured().await;
    let (admin, token) = (store.as_role(Role::Admin), "flink.app.secret");
    let key = format!("/flink-token/app/{}", blake3::hash(token.as_bytes()).to_hex());
    assert_eq!(write(&admin, &key, &[]).await, Code::Ok);
    let mut responses = watch(store.anonymous(), token, "/flink-leader/app").await;
    let delete = pb::DeleteRangeRequest { key: key.into(), ..Default::default() };
    KvClient::new(admin.clone()).delete_range(delete).await.unwrap();
    assert_eq!(write(&admin, "/flink-leader/app", &[]).await, Code::Ok);
    assert_canceled(&next(&mut responses).await, "invalid auth token");
}

#[tokio::test]
async fn a_users_connection_ends_when_its_certificate_expires_and_a_dispatchers_does_not() {
    let store = Store::secured().await;
    let not_after = SystemTime::now() + Duration::from_secs(5);
    let connect_as = async |role: Role| {
        let mut request = TestPki::request(role.name(), Some(role));
        request.not_after = not_after;
        let channel = store.channel(Some(&store.pki.issue_request(&request)));
        let mut stream = WatchStream::open(channel.clone()).await;
        stream.watch(KEY, SINGLE_KEY).await;
        (channel, stream)
    };
    let (user, mut user_watch) = connect_as(Role::Admin).await;
    let (dispatcher, mut dispatcher_watch) = connect_as(Role::Dispatcher).await;

    assert!(within("the end of the stream", user_watch.responses.next()).await.unwrap().is_err());
    assert!(SystemTime::now() > not_after, "the connection ended early");
    assert_ne!(write(&user, KEY, &[]).await, Code::Ok);
    assert_eq!(write(&dispatcher, KEY, &[]).await, Code::Ok);
    assert_eq!(dispatcher_watch.next().await.events.len(), 1);
}
