//! Calls every gRPC method and HTTP route of a secured replica with every kind of credential.

use etcd_api::pb::etcdserverpb as pb;
use testkit::pki::TestCert;
use tls_kit::Role;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{Store, enable_auth, log_in};
use crate::protocol::{call, methods};
use crate::rig::{SINGLE_KEY, range, watch_create};

// Groups of callers. `anonymous` has no certificate, and `roleless` has a certificate without a role. `alice`
// is a store user. The other names are certificate roles.
const EVERYONE: &str = "anonymous roleless viewer submitter replica node dispatcher alice admin";
const ANY_ROLE: &str = "viewer submitter replica node dispatcher alice admin";
const CLIENTS: &str = "node dispatcher alice admin";
const USERS: &str = "alice admin";
const ADMIN: &str = "admin";

/// The callers that may use each method. `alice` is a store user with a token.
const METHODS: &[(&str, &str)] = &[
    ("Auth/Authenticate Health/Check Health/Watch", EVERYONE),
    ("KV/Range KV/RangeStream KV/Put KV/DeleteRange KV/Txn Watch/Watch", CLIENTS),
    ("Lease/LeaseGrant Lease/LeaseRevoke Lease/LeaseKeepAlive Lease/LeaseTimeToLive", CLIENTS),
    ("Cluster/MemberList Maintenance/Status Maintenance/Alarm Auth/AuthStatus", CLIENTS),
    ("Lease/LeaseLeases Lock/Lock Lock/Unlock", USERS),
    ("Election/Campaign Election/Proclaim Election/Leader Election/Observe Election/Resign", USERS),
    ("KV/Compact Cluster/MemberAdd Cluster/MemberRemove Cluster/MemberUpdate Cluster/MemberPromote", ADMIN),
    ("Maintenance/Defragment Maintenance/Hash Maintenance/HashKV Maintenance/Snapshot", ADMIN),
    ("Maintenance/MoveLeader Maintenance/Downgrade Auth/AuthEnable Auth/AuthDisable", ADMIN),
    ("Auth/UserAdd Auth/UserGet Auth/UserList Auth/UserDelete Auth/UserChangePassword", ADMIN),
    ("Auth/UserGrantRole Auth/UserRevokeRole Auth/RoleAdd Auth/RoleGet Auth/RoleList Auth/RoleDelete", ADMIN),
    ("Auth/RoleGrantPermission Auth/RoleRevokePermission", ADMIN),
];

/// Each entry holds the router's pattern for a route, a path that matches it, and the callers that may use it.
const ROUTES: &[(&str, &str, &str)] = &[
    ("/health", "/health", EVERYONE),
    ("/livez", "/livez", EVERYONE),
    ("/readyz", "/readyz/linearizable_read", EVERYONE),
    ("/metrics", "/metrics", ANY_ROLE),
    ("/version", "/version", CLIENTS),
    ("/kv/{*key}", "/kv//job/a", CLIENTS),
    ("/kv/{*key}", "/kv//token/?prefix=1", "dispatcher admin"),
    ("/kv/{*key}", "/kv//?prefix=1", ADMIN),
    ("no route", "/debug/pprof/", ADMIN),
];

struct Client {
    name: &'static str,
    cert: Option<TestCert>,
    token: Option<String>,
}

impl Client {
    fn headers(&self) -> Vec<(&'static str, &str)> {
        self.token.iter().map(|token| ("authorization", token.as_str())).collect()
    }

    fn is_among(&self, names: &str) -> bool {
        names.split(' ').any(|name| name == self.name)
    }
}

fn clients(store: &Store) -> Vec<Client> {
    let with = |name, role| Client { name, cert: Some(store.pki.issue(name, role)), token: None };
    let mut clients = vec![Client { name: "anonymous", cert: None, token: None }, with("roleless", None)];
    clients.extend(Role::ALL.map(|role| with(role.name(), Some(role))));
    clients
}

/// Sends a request that names a key under `/job/`, if the method takes a key or a name.
async fn invoke(channel: Channel, path: &str, client: &Client) -> Result<(), Status> {
    let (grpc, headers) = (Grpc::new(channel), client.headers());
    let (service, method) = path.rsplit_once('/').unwrap();
    // A lock or an election with a shared name would wait for its previous holder.
    let key = format!("/job/{}{service}", client.name);
    let keyed_method_prefixes =
        ["Range", "Put", "DeleteRange", "User", "Role", "Lock", "Unlock", "Campaign", "Leader", "Observe"];
    if path == "/etcdserverpb.Watch/Watch" {
        let create = pb::watch_request::RequestUnion::CreateRequest(watch_create(&key, SINGLE_KEY));
        call(grpc, path, pb::WatchRequest { request_union: Some(create) }, &headers).await
    } else if keyed_method_prefixes.iter().any(|prefix| method.starts_with(prefix)) {
        // The key or name is field 1 in all of these messages.
        call(grpc, path, range(&key, SINGLE_KEY), &headers).await
    } else {
        call(grpc, path, (), &headers).await
    }
}

fn is_denial(status: &Status) -> bool {
    status.code() == Code::Unauthenticated
        || ["permission denied", "user name is empty"].iter().any(|text| status.message().ends_with(text))
}

/// Checks every client against [`METHODS`] and [`ROUTES`]. Clients that may call the method `skipped` do not call it,
/// because it would change the results of later calls.
async fn check_table(store: &Store, clients: &[Client], skipped: Option<&str>) {
    for client in clients {
        let channel = store.channel(client.cert.as_ref());
        for (_, path) in methods() {
            // "/etcdserverpb.KV/Range" becomes "KV/Range".
            let short = path.rsplit('.').next().unwrap();
            let entry = METHODS.iter().find(|(names, _)| names.split(' ').any(|name| name == short));
            let (_, allowed) =
                entry.unwrap_or_else(|| panic!("add {short} to METHODS and to the replica's access rules"));
            if client.is_among(allowed) && skipped == Some(short) {
                continue;
            }
            let result = invoke(channel.clone(), &path, client).await;
            let is_allowed = !result.as_ref().is_err_and(is_denial);
            assert_eq!(is_allowed, client.is_among(allowed), "{} calls {path}: {result:?}", client.name);
        }
        for (_, path, allowed) in ROUTES {
            let status = store.http_status(client.cert.as_ref(), path, &client.headers()).await;
            if client.is_among(allowed) {
                // An allowed request may name a key or a route that does not exist.
                assert!([200, 404].contains(&status), "{} gets {path}: {status}", client.name);
            } else {
                let denial = if client.name == "anonymous" { 401 } else { 403 };
                assert_eq!(status, denial, "{} gets {path}", client.name);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_and_route_admits_only_its_roles() {
    let store = Store::secured().await;
    let skipped_method = None;
    check_table(&store, &clients(&store), skipped_method).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_keep_their_permissions_when_store_authentication_is_enabled() {
    let store = Store::secured().await;
    enable_auth(store.as_role(Role::Admin)).await;
    let token = log_in(store.anonymous(), "alice", "alice").await.unwrap();
    let mut clients = clients(&store);
    clients.insert(0, Client { name: "alice", cert: None, token: Some(token) });
    let skipped_method = Some("Auth/AuthDisable");
    check_table(&store, &clients, skipped_method).await;
}

#[test]
fn every_http_route_is_in_the_table() {
    let mut found = 0;
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/http")).unwrap() {
        let source = std::fs::read_to_string(file.unwrap().path()).unwrap_or_default();
        for rest in source.split(".route(\"").skip(1) {
            let route = rest.split('"').next().unwrap();
            assert!(
                ROUTES.iter().any(|(known, ..)| *known == route),
                "add {route} to ROUTES and to the replica's access rules"
            );
            found += 1;
        }
    }
    assert!(found >= 3, "the search of the source code no longer finds the routes");
}
