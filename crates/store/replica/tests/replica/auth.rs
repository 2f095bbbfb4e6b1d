//! Tests etcd's user authentication over gRPC and HTTP: which methods need a login or the root role, how tokens behave
//! across replicas, and how our client logs in.

use etcd_api::pb::authpb::{Permission, UserAddOptions, permission::Type};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_client::etcd::{Line, Login, Token};
use kv_client::{EtcdKv, EtcdOptions, Kv as _, KvError};
use kv_types::{KeyRange, PutRequest, RangeRequest};
use tonic::Code;
use tonic::client::Grpc;
use tonic::transport::Channel;

use crate::http::http_with;
use crate::protocol::{NO_HEADERS, call, methods};
use crate::rig::{
    MIN_BCRYPT_COST, SINGLE_KEY, SingleReplica, TIMEOUT, ThreeReplicas, assert_rejected, channel, range,
    watch_create, within,
};

/// Returns the credentials of a test user. The password of `u` is `u's`.
fn login(user: &str) -> Login {
    Login { user: user.into(), password: format!("{user}'s") }
}

/// Adds `root`, and a user `u` who may read and write the keys in `[p, q)`, and enables authentication.
async fn enable_auth(channel: Channel) {
    let mut auth = AuthClient::new(channel);
    for Login { user: name, password } in [login("root"), login("u")] {
        let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
        within("a user", auth.user_add(user)).await.unwrap();
    }
    auth.role_add(pb::AuthRoleAddRequest { name: "r".into() }).await.unwrap();
    let perm = Permission { perm_type: Type::Readwrite.into(), key: "p".into(), range_end: "q".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
    auth.role_grant_permission(grant).await.unwrap();
    for (user, role) in [("root", "root"), ("u", "r")] {
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

/// Logs in as `user` and returns a channel that sends the token with every call.
async fn logged_in(channel: Channel, user: &str) -> Line {
    let token = Token::default();
    within("a token", token.renew(&login(user), channel.clone(), TIMEOUT)).await.unwrap();
    token.on(channel)
}

async fn start_with_auth() -> SingleReplica {
    let single = SingleReplica::start_with(|options| options.bcrypt_cost = MIN_BCRYPT_COST).await;
    enable_auth(single.channel().await).await;
    single
}

/// Calls every unary method with an empty message, except those that need no login. Then tries the streaming methods.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unauthenticated_client_is_rejected_by_every_method() {
    let single = start_with_auth().await;
    let channel = single.channel().await;
    let needs_no_login = ["Authenticate", "AuthStatus"];
    let streaming = ["RangeStream", "Watch", "LeaseKeepAlive", "Snapshot", "Observe"];
    let methods = methods();
    assert!(methods.len() > 40, "{methods:?}");
    for (method, path) in methods {
        if needs_no_login.contains(&method) || streaming.contains(&method) || path.starts_with("/grpc.health")
        {
            continue;
        }
        let status = call(Grpc::new(channel.clone()), &path, (), NO_HEADERS).await.expect_err(&path);
        // "user name is empty" is etcd's error for a missing token. Some methods reject the empty message before that check.
        let errors = ["user name is empty", "key is not provided", "\"leader\" field must be provided"];
        assert!(errors.iter().any(|text| status.message().ends_with(text)), "{path}: {status:?}");
    }
    // The streaming methods reject either the call or its first request.
    let mut lease = LeaseClient::new(channel.clone());
    let renew = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 1 });
    let mut responses = lease.lease_keep_alive(renew).await.unwrap().into_inner();
    assert_rejected(responses.message().await, Code::InvalidArgument, "etcdserver: user name is empty");
    let mut kv = KvClient::new(channel.clone());
    assert_rejected(
        kv.range_stream(range("a", SINGLE_KEY)).await,
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let snapshot = maintenance.snapshot(pb::SnapshotRequest {}).await;
    assert_rejected(snapshot, Code::InvalidArgument, "etcdserver: user name is empty");
    let mut watch_stream = crate::rig::WatchStream::open(channel).await;
    watch_stream.create(watch_create("pa", SINGLE_KEY));
    let response = watch_stream.next().await;
    assert!(response.canceled && response.cancel_reason.ends_with("user name is empty"), "{response:?}");
}

/// Logs in as `user` and returns the token.
async fn token(channel: Channel, user: &str) -> String {
    let Login { user: name, password } = login(user);
    let response = AuthClient::new(channel).authenticate(pb::AuthenticateRequest { name, password }).await;
    response.unwrap().into_inner().token
}

/// The methods that etcd 3.7.3 reserves for the root role. `UserGet` and `RoleGet` are among them unless they name
/// the caller or one of its roles.
const ROOT_ONLY: &str = "Compact MemberAdd MemberRemove MemberUpdate MemberPromote Defragment Hash HashKV Snapshot \
    MoveLeader Downgrade AuthEnable AuthDisable UserAdd UserGet UserList UserDelete UserChangePassword UserGrantRole \
    UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_requires_root_only_where_etcd_does() {
    let single = start_with_auth().await;
    let channel = single.channel().await;
    let token = token(channel.clone(), "u").await;
    let (grpc, headers) = (Grpc::new(channel), [("token", token.as_str())]);
    for (method, path) in methods() {
        // Skip the Lock and Election services (`/v3…`), which depend on key permissions, and Watch, which sends no
        // response to an empty message.
        if path.starts_with("/v3") || method == "Watch" {
            continue;
        }
        let result = call(grpc.clone(), &path, (), &headers).await;
        let denied = result.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
        assert_eq!(denied, ROOT_ONLY.split(' ').any(|name| name == method), "{path}: {result:?}");
    }
    // The empty Alarm request above only lists the alarms. Changing an alarm requires root.
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let alarm = pb::AlarmType::Nospace.into();
        let change = pb::AlarmRequest { action: action.into(), member_id: 1, alarm };
        let result = call(grpc.clone(), "/etcdserverpb.Maintenance/Alarm", change, &headers).await;
        assert_rejected(result, Code::PermissionDenied, "etcdserver: permission denied");
    }
    // AuthStatus needs no login, but it rejects an invalid token.
    let result = call(grpc, "/etcdserverpb.Auth/AuthStatus", (), &[("token", "expired.1")]).await;
    assert_rejected(result, Code::Unauthenticated, "etcdserver: invalid auth token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_accepted_with_and_without_the_bearer_scheme() {
    let single = start_with_auth().await;
    let channel = single.channel().await;
    let token = token(channel.clone(), "u").await;
    let (grpc, path) = (Grpc::new(channel), "/etcdserverpb.KV/Range");
    for scheme in ["", "Bearer ", "bearer "] {
        let value = format!("{scheme}{token}");
        for name in ["token", "authorization"] {
            call(grpc.clone(), path, range("pa", SINGLE_KEY), &[(name, &value)]).await.unwrap();
        }
        let header = format!("Authorization: {value}\r\n");
        // 404 means that the request was authorized. The key does not exist.
        assert_eq!(http_with(single.replica.client_addr(), "/kv/pa", &header).await.status, 404);
    }
    let result = call(grpc, path, range("pa", SINGLE_KEY), &[("authorization", "Bearer expired.1")]).await;
    assert_rejected(result, Code::Unauthenticated, "etcdserver: invalid auth token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permission_must_cover_at_least_one_key() {
    let single = SingleReplica::start().await;
    let mut auth = AuthClient::new(single.channel().await);
    auth.role_add(pb::AuthRoleAddRequest { name: "r".into() }).await.unwrap();
    let grant = |key: &'static str, end: &'static str| {
        let perm = Permission { perm_type: Type::Read.into(), key: key.into(), range_end: end.into() };
        pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) }
    };
    // A range is invalid if its key is empty or its end is not after its key.
    for (key, end) in [("b", "a"), ("a", "a"), ("", ""), ("", "a"), ("", "\0")] {
        let result = auth.role_grant_permission(grant(key, end)).await;
        assert_rejected(result, Code::InvalidArgument, "etcdserver: invalid auth management");
    }
    // An empty end selects one key, and the end `\0` selects all keys from `key` on.
    for (key, end) in [("a", ""), ("a", "b"), ("a", "\0"), ("\0", "\0")] {
        auth.role_grant_permission(grant(key, end)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_can_do_only_what_its_role_allows() {
    let single = start_with_auth().await;
    let as_user = logged_in(single.channel().await, "u").await;
    let mut kv = KvClient::new(as_user.clone());
    let put = |key: &str| pb::PutRequest { key: key.to_owned().into(), ..Default::default() };
    within("a put", kv.put(put("pa"))).await.unwrap();
    assert_eq!(kv.range(range("p", "q")).await.unwrap().into_inner().count, 1);
    let denied = "etcdserver: permission denied";
    assert_rejected(kv.put(put("a")).await, Code::PermissionDenied, denied);
    assert_rejected(kv.range(range("p", "r")).await, Code::PermissionDenied, denied);
    assert_rejected(kv.compact(pb::CompactionRequest::default()).await, Code::PermissionDenied, denied);
    let mut cluster = ClusterClient::new(as_user.clone());
    assert_rejected(
        cluster.member_remove(pb::MemberRemoveRequest { id: 1 }).await,
        Code::PermissionDenied,
        denied,
    );
    assert_eq!(
        cluster.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner().members.len(),
        1
    );
    let mut auth = AuthClient::new(as_user);
    let get = |name: &str| pb::AuthUserGetRequest { name: name.into() };
    assert_eq!(auth.user_get(get("u")).await.unwrap().into_inner().roles, ["r"]);
    assert_rejected(auth.user_get(get("root")).await, Code::PermissionDenied, denied);
    let no_login = UserAddOptions { no_password: true };
    let add = pb::AuthUserAddRequest { name: "v".into(), options: Some(no_login), ..Default::default() };
    assert_rejected(auth.user_add(add).await, Code::PermissionDenied, denied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_token_is_valid_on_every_replica_until_the_password_changes() {
    let three = ThreeReplicas::start().await;
    let channel_to = |i: usize| three.channel(i);
    enable_auth(channel_to(0).await).await;
    let token = Token::default();
    within("a token", token.renew(&login("u"), channel_to(1).await, TIMEOUT)).await.unwrap();
    for i in 0..3 {
        let mut kv = KvClient::new(token.on(channel_to(i).await));
        within("a read", kv.range(range("pa", SINGLE_KEY))).await.unwrap();
    }
    let mut root = AuthClient::new(logged_in(channel_to(2).await, "root").await);
    let change =
        pb::AuthUserChangePasswordRequest { name: "u".into(), password: "new".into(), ..Default::default() };
    within("a new password", root.user_change_password(change)).await.unwrap();
    for i in 0..3 {
        let mut kv = KvClient::new(token.on(channel_to(i).await));
        let put = pb::PutRequest { key: "pa".into(), ..Default::default() };
        assert_rejected(kv.put(put).await, Code::Unauthenticated, "etcdserver: invalid auth token");
    }
}

/// `try_timeout` limits one attempt of a call. The client doubles it after each login that times out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_takes_longer_than_the_try_timeout_succeeds() {
    // A password hash takes about 100 ms at this cost, five times the `try_timeout`.
    let single = SingleReplica::start_with(|options| options.bcrypt_cost = 11).await;
    enable_auth(single.channel().await).await;
    let try_timeout = std::time::Duration::from_millis(20);
    let options =
        EtcdOptions { login: Some(login("u")), call_timeout: TIMEOUT, try_timeout, ..EtcdOptions::default() };
    let kv = EtcdKv::connect([single.replica.client_addr().to_string()], options).unwrap();
    let read = || kv.range(RangeRequest::get("pa"));
    // Concurrent calls wait for the same login.
    tokio::try_join!(read(), read(), read()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_logs_in_automatically_and_again_after_a_password_change() {
    let single = start_with_auth().await;
    let address = single.replica.client_addr().to_string();
    let client = |login| {
        let options = EtcdOptions { login, call_timeout: TIMEOUT, ..EtcdOptions::default() };
        EtcdKv::connect([&address], options).unwrap()
    };
    let kv = client(Some(login("u")));
    let put = |key: &'static str| PutRequest { key: key.into(), ..PutRequest::default() };
    kv.put(put("pa")).await.unwrap();
    assert!(matches!(kv.put(put("a")).await, Err(KvError::Rejected { .. })));
    let watch = |range| kv_client::WatchRequest { range, start_revision: 1, prev_kv: false };
    client(Some(login("u"))).watch(watch(KeyRange::prefix("p"))).await.unwrap();
    let denied = kv.watch(watch(KeyRange::prefix("a"))).await;
    assert!(matches!(denied, Err(KvError::Rejected { .. })), "{:?}", denied.err());
    assert!(matches!(client(None).range(RangeRequest::get("pa")).await, Err(KvError::Rejected { .. })));
    let wrong = Login { password: "wrong".into(), ..login("u") };
    assert!(matches!(
        client(Some(wrong)).range(RangeRequest::get("pa")).await,
        Err(KvError::Rejected { .. })
    ));

    // Setting the same password again invalidates the token, so the client must log in again.
    let mut root = AuthClient::new(logged_in(single.channel().await, "root").await);
    let Login { user: name, password } = login("u");
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    root.user_change_password(change).await.unwrap();
    kv.put(put("pb")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_http_api_accepts_basic_authentication() {
    let single = start_with_auth().await;
    let addr = single.replica.client_addr();
    // The header that `curl --user u:u's` sends.
    let correct = "Authorization: Basic dTp1J3M=\r\n";
    // The same user with a wrong password.
    let wrong = "Authorization: Basic dTpuby1vbmU=\r\n";
    // `u` may read `pa`, which does not exist, but may not read `a`.
    for (path, headers, code) in
        [("/kv/pa", "", 401), ("/kv/pa", wrong, 401), ("/kv/pa", correct, 404), ("/kv/a", correct, 403)]
    {
        assert_eq!(http_with(addr, path, headers).await.status, code, "{path} {headers}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_missed_auth_enable_serves_no_snapshot_while_it_catches_up() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let (stale, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // One replica is down while authentication is enabled.
    three.kill(stale).await;
    enable_auth(three.channel(leader).await).await;
    for i in [leader, other] {
        three.kill(i).await;
    }
    // It restarts alone, and gets a snapshot request without a token while a second replica restores the quorum.
    let shutdown = server_runtime::Shutdown::new();
    let replica = replica::Replica::start(three.options[stale].clone(), None, &shutdown).await.unwrap();
    let mut maintenance = MaintenanceClient::new(channel(replica.client_addr()).await);
    let quorum = [other];
    let (snapshot, ()) = tokio::join!(maintenance.snapshot(pb::SnapshotRequest {}), three.reopen(&quorum));
    assert!(snapshot.is_err());
}
