//! Parses the query string that both ways of creating a package accept.

use std::time::Duration;

use client_runtime::node_api::actor_from_query;
use client_runtime::node_api::error::{ApiError, bad_request};
use records::PackageId;
use records::ownership::Actor;
use records::packages::Targets;
use records::record::{PackageOrigin, Policy};
use serde::Deserialize;

use crate::create::Create;
use crate::limits::{CREATE_DEADLINE, CREATE_DEADLINE_MAX, MAX_REQUEST_ID};

/// The query parameters of a create: origin, target nodes, timeout, request id and user.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PutQuery {
    origin: Option<String>,
    copies: Option<u32>,
    nodes: Option<String>,
    timeout_ms: Option<u64>,
    request: Option<String>,
    user: Option<String>,
    admin: Option<bool>,
    team: Option<String>,
}

impl PutQuery {
    /// Returns the user on whose behalf the dispatcher sent the request.
    pub(crate) fn actor(&self) -> Actor {
        actor_from_query(self.user.as_deref(), self.admin).for_team(self.team.as_deref())
    }

    /// Validates the query and converts it to a create request.
    pub(crate) fn create(self, package: PackageId, declared_bytes: u64) -> Result<Create, ApiError> {
        let origin = match self.origin.as_deref() {
            None | Some("icp") => PackageOrigin::Icp,
            Some("jar") => PackageOrigin::Jar,
            Some("private") => PackageOrigin::Private,
            Some(other) => {
                return Err(bad_request(format!("invalid origin={other}: expected icp, jar or private")));
            }
        };
        let (targets, policy) = match (self.copies, self.nodes.as_deref()) {
            (Some(_), Some(_)) => return Err(bad_request("copies and nodes are mutually exclusive")),
            (Some(copies), None) => (Targets::Some(copies), Policy::Copies(copies)),
            (None, None | Some("all")) => (Targets::Live, Policy::All),
            (None, Some("majority")) => (Targets::Live, Policy::Majority),
            (None, Some(names)) => {
                let names = names.split(',').map(|name| name.trim().to_owned()).collect();
                (Targets::Named(names), Policy::All)
            }
        };
        let timeout = self.timeout_ms.map_or(CREATE_DEADLINE, Duration::from_millis).min(CREATE_DEADLINE_MAX);
        if let Some(request) = &self.request {
            check_request(request)?;
        }
        Ok(Create { package, origin, targets, policy, timeout, declared_bytes, request: self.request })
    }
}

/// Validates a client's request id, which becomes part of a key in the store.
fn check_request(request: &str) -> Result<(), ApiError> {
    let fits = (1..=MAX_REQUEST_ID).contains(&request.len());
    if fits && request.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        return Ok(());
    }
    Err(bad_request(format!(
        "invalid request={request:?}: expected 1 to {MAX_REQUEST_ID} letters, digits, dots, dashes or underscores"
    )))
}
