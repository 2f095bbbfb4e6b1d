//! Defines the bodies of `POST /promises`, with which a node keeps its jobs running during an outage of the store.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's request that a dispatcher not move its jobs.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PromiseRequest {
    /// The leases under which the jobs run, at most 64.
    pub leases: Vec<i64>,
}

impl PromiseRequest {
    /// The most leases in one request.
    pub const MAX_LEASES: usize = 64;

    /// Creates a request for these leases.
    pub fn new(leases: Vec<i64>) -> Self {
        Self { leases }
    }
}

/// A dispatcher's promises.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Promised {
    /// The id of the dispatcher that has promised.
    pub witness: String,
    /// The leases whose jobs it does not move for the lease's TTL. It omits those that it has seen expire.
    pub leases: Vec<i64>,
}

impl Promised {
    /// Creates the response of the dispatcher `witness`.
    pub fn new(witness: String, leases: Vec<i64>) -> Self {
        Self { witness, leases }
    }
}
