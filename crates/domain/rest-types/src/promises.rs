//! Defines the bodies of `POST /promises`, with which a node keeps its jobs running during an outage of the store.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's request that a dispatcher not move its jobs.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PromiseRequest {
    /// The leases under which the jobs run, at most 64.
    pub leases: Vec<i64>,
    /// The node's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The `HOST:PORT` of its node API, at which the dispatcher can list and kill its jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

impl PromiseRequest {
    /// The most leases in one request.
    pub const MAX_LEASES: usize = 64;
}

/// A dispatcher's promises.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Promised {
    /// The id of the dispatcher that has promised.
    pub witness: String,
    /// The leases whose jobs it does not move for the lease's TTL. It omits those that it has seen expire.
    pub leases: Vec<i64>,
}
