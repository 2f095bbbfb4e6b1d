//! Defines the responses about teams.

use std::collections::BTreeMap;

use records::record::UserRole;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request header that names the team for which a request creates something.
pub const TEAM_HEADER: &str = "x-metastore-team";

/// The teams.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct TeamList {
    /// The teams, ordered by name.
    pub teams: Vec<TeamRow>,
}

/// A team, as the caller may see it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct TeamRow {
    /// The team's name.
    pub name: String,
    /// Whether only its members and the cluster's admins can read what it owns.
    pub private: bool,
    /// The caller's role in it. Null if the caller is no member.
    pub role: Option<UserRole>,
    /// The role of each user, and of each `group:NAME`. Null for a private team that the caller may not read.
    pub members: Option<BTreeMap<String, UserRole>>,
}

/// What a transfer has handed to a team.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Transferred {
    /// The number of records of each kind, such as `deployments`. Kinds without any are absent.
    pub moved: BTreeMap<String, u64>,
}
