//! Rejects requests to a secured cluster before they reach a handler, based on their path alone.
//!
//! A path that is not listed here needs an administrator, so a new method is closed by default. Handlers then check the
//! keys that a request names.

use http::{Request, header};
use tonic::Status;

use super::Context;
use crate::auth::caller::{Caller, basic_credentials};
use crate::auth::need::Need;

impl Context {
    /// Admits a request to the client port. Admits every request unless the cluster is secured.
    pub(crate) fn admit_path<B>(&self, request: &Request<B>) -> Result<(), Status> {
        if !self.policy.secured {
            return Ok(());
        }
        let (path, headers) = (request.uri().path(), request.headers());
        let Some(need) = need_of(path) else { return Ok(()) };
        // The handler logs the user in.
        if path.starts_with("/kv/") && basic_credentials(headers).is_some() {
            return Ok(());
        }
        let caller = Caller::from_parts(headers, request.extensions());
        let role = caller.certificate.as_ref().and_then(|certificate| certificate.role);
        if path == "/metrics" && role.is_some() {
            return Ok(());
        }
        // The audit log names a gRPC call by its method, as the handlers do.
        let method = path.rsplit('/').next().filter(|_| is_grpc(request));
        self.authorize(&caller, method.unwrap_or(path), need).map(drop)
    }
}

/// True if the request expects a gRPC response.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the minimum permission for a path, or `None` for probes and the login.
fn need_of(path: &str) -> Option<Need<'static>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    Some(match path.split_once('/').unwrap_or((path, "")) {
        ("etcdserverpb.KV", "Put" | "Range" | "Txn" | "DeleteRange" | "RangeStream")
        | ("etcdserverpb.Watch", "Watch")
        | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive")
        | ("etcdserverpb.Cluster", "MemberList")
        | ("etcdserverpb.Maintenance", "Status" | "Alarm")
        | ("etcdserverpb.Auth", "AuthStatus")
        | ("version" | "metrics", "")
        | ("kv", _) => Need::Authenticated,
        ("etcdserverpb.Lease", "LeaseLeases")
        | ("etcdserverpb.Auth", "UserGet" | "RoleGet")
        | ("v3lockpb.Lock", "Lock" | "Unlock")
        | ("v3electionpb.Election", "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign") => Need::User,
        ("etcdserverpb.Auth", "Authenticate")
        | ("grpc.health.v1.Health", "Check" | "Watch")
        | ("livez" | "readyz", _)
        | ("health", "") => return None,
        _ => Need::Admin,
    })
}
