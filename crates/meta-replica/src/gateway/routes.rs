//! Maps the gateway's paths to gRPC methods and their descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use percent_encoding::percent_decode_str;
use prost_reflect::{DescriptorPool, MethodDescriptor};

/// Every route is served below each of these. `/v3beta/` is the prefix of etcd 3.3.
pub(super) const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// The path of each route, and that of its gRPC method. As in etcd, `RangeStream` has no route.
const PATHS: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

/// Built at the first request, so that a replica with only gRPC clients does not hold the descriptors.
static ROUTES: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(meta_api::DESCRIPTORS).expect("the build wrote valid descriptors");
    let route = |path: &'static str| {
        let (service, method) = path[1..].split_once('/')?;
        let method = pool.get_service_by_name(service)?.methods().find(|known| known.name() == method)?;
        Some(Route { uri: Uri::from_static(path), method })
    };
    PATHS.iter().map(|&(name, path)| (name, route(path).expect("every route names a method"))).collect()
});

/// The gRPC method behind a path.
pub(super) struct Route {
    pub(super) uri: Uri,
    pub(super) method: MethodDescriptor,
}

/// Returns the rest of a path that starts with one of the [`PREFIXES`].
pub(super) fn without_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

pub(super) fn find(path: &str) -> Option<&'static Route> {
    ROUTES.get(&*percent_decode_str(without_prefix(path)?).decode_utf8().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_a_documented_route() {
        let pool = ROUTES["watch"].method.parent_pool();
        let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
        let unrouted = methods.filter(|method| ROUTES.values().all(|route| route.method != *method));
        let unrouted: Vec<_> = unrouted.map(|method| method.full_name().to_owned()).collect();
        assert_eq!(
            unrouted,
            ["etcdserverpb.KV.RangeStream", "grpc.health.v1.Health.Check", "grpc.health.v1.Health.Watch"]
        );
        let page = include_str!("../../../../docs/reference/store.md");
        for (path, _) in PATHS {
            assert!(page.contains(&format!("`{path}`")), "add {path} to store.md");
        }
    }
}
