//! Defines the responses about quotas and secrets. None has a secret's value.

use records::ownership::{Owned as _, team_owner};
use records::record::{Caps, Resources, Secret};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The quotas, and what counts against them.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Quotas {
    /// One row for each quota, and for each user with live jobs under the default quota, ordered by user.
    pub quotas: Vec<QuotaRow>,
}

/// One user's caps and use.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct QuotaRow {
    /// The user, `team:NAME`, or `*` for the default quota. Runs without authentication count under `*`.
    pub user: String,
    /// True if the user has no quota of their own, so that the default one applies.
    pub inherited: bool,
    /// The caps that apply.
    pub caps: Caps,
    /// What the user's placed and running jobs count against the caps.
    pub used: Resources,
    /// The number of the user's runs that have not started.
    pub waiting: u64,
}

/// The secrets, without their values.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Secrets {
    /// The secrets, ordered by name.
    pub secrets: Vec<SecretRow>,
    /// The ids of the keys that this dispatcher has, oldest first. The last one encrypts.
    pub key_ids: Vec<String>,
}

/// A secret, without its value.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct SecretRow {
    /// The name by which runs refer to it.
    pub name: String,
    /// The user who created it, and who owns it unless a team does. Null if it was created without authentication.
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The users and the teams (`team:NAME`) who may use it besides its owner. An admin's single runs need no entry.
    pub allowed: Vec<String>,
    /// When its value was last put, in milliseconds since the Unix epoch.
    pub updated_at: u64,
    /// The id of the key that it is encrypted under.
    pub key_id: String,
}

impl SecretRow {
    /// Returns the owner: `team:NAME`, or without a team the creator.
    pub fn owner(&self) -> Option<String> {
        self.team.as_deref().map(team_owner).or_else(|| self.created_by.clone())
    }

    /// Describes the secret with this name.
    pub fn new(name: String, secret: Secret) -> Self {
        let team = secret.team().map(Into::into);
        let (created_by, allowed) =
            (secret.created_by().map(Into::into), secret.allowed.into_iter().collect());
        Self {
            name,
            created_by,
            team,
            allowed,
            updated_at: secret.updated_at_ms,
            key_id: secret.value.key_id,
        }
    }
}

/// The result of encrypting the secrets under the newest key.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Reencrypted {
    /// The id of the newest key.
    pub key_id: String,
    /// The number of secrets that were under another key.
    pub changed: u64,
    /// The names of the secrets that this dispatcher cannot decrypt.
    pub failed: Vec<String>,
}
