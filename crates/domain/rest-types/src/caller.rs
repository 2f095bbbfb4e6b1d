//! Defines the response that tells a caller how the dispatcher authenticated it.

use std::collections::BTreeMap;

use records::record::UserRole;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The caller of a request. Every field is null if the dispatcher does not authenticate its callers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct WhoAmI {
    /// The name under which the caller owns runs, jobs and packages.
    pub user: Option<String>,
    /// `viewer`, `submitter` or `admin`.
    pub role: Option<String>,
    /// `token`, `session` for the token of a login, or `certificate`. A token takes precedence if the request has both.
    pub credential: Option<String>,
    /// When the token expires, in milliseconds since the Unix epoch. Null for a certificate, and for no expiry.
    pub expires_at: Option<u64>,
    /// The caller's role in each of their teams. Absent without any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: BTreeMap<String, UserRole>,
}
