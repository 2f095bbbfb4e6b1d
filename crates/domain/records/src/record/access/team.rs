//! Defines `/run-team/<name>`: a team and its members.

use std::collections::BTreeMap;

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::UserRole;

/// What precedes the name of a provider's group among the members of a team.
pub(crate) const GROUP_PREFIX: &str = "group:";

/// The users who own runs, deployments, schedules, packages, secrets and a quota together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Team {
    /// Whether only its members and the cluster's admins can read what it owns.
    pub private: bool,
    /// The role of each user, and of each `group:NAME`.
    pub members: BTreeMap<String, UserRole>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Team {}
