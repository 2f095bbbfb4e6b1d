//! Maps the gateway's paths to gRPC methods and their descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use percent_encoding::percent_decode_str;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::rpc::methods::METHODS;

/// Every route is served below each of these. `/v3beta/` is the prefix of etcd 3.3.
pub(super) const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// Built at the first request, so that a replica with only gRPC clients does not hold the descriptors.
static ROUTES: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(etcd_api::DESCRIPTORS).expect("the build wrote valid descriptors");
    let route = |service: &str, name: &str| {
        let method = pool.get_service_by_name(service)?.methods().find(|known| known.name() == name)?;
        Some(Route { uri: format!("/{service}/{name}").parse().ok()?, method })
    };
    let paths = METHODS.iter().flat_map(|row| row.3.iter().map(|path| (*path, route(row.0, row.1))));
    paths.map(|(path, route)| (path, route.expect("every route names a method"))).collect()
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
        let page = include_str!("../../../../../docs/reference/store.md");
        for path in ROUTES.keys() {
            assert!(page.contains(&format!("`{path}`")), "add {path} to store.md");
        }
    }
}
