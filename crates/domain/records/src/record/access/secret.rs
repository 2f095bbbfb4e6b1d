//! Defines `/run-secret/<name>` and the records under `/job-secrets/`. [`crate::secrets`] describes their life cycle.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::owned::{Ownership, impl_owned};
use crate::record::{Job, JobKind, RunOptions};
use crate::stored::UnknownFields;

/// A value that is encrypted under one of the dispatchers' keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encrypted {
    /// The id of the key.
    pub key_id: String,
    /// The nonce and the encrypted value, in Base64.
    pub ciphertext: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// `/run-secret/<name>`: a value that runs refer to by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// The current value.
    pub value: Encrypted,
    /// The users and the teams (`team:NAME`) who may use it besides its owner. An admin's single runs need no entry.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub allowed: BTreeSet<String>,
    /// When the value was last put.
    pub updated_at_ms: u64,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Secret {}
impl_owned!(Secret);

/// `/job-secrets/grant/<job>`: what a job was admitted with. Its node can change the job's record, but not this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretGrant {
    /// The names of the secrets that the run refers to.
    pub names: BTreeSet<String>,
    /// The submitter or the team whose rights apply. `None` for an admin, and without authentication.
    pub restricted_to: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for SecretGrant {}

/// `/job-secrets/sealed/<job>`: the values for one placement. It is attached to the node's lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecrets {
    /// Each value by its secret's name, encrypted for the node's public key, in Base64.
    pub values: BTreeMap<String, String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for SealedSecrets {}

/// The start of a reference to a secret.
pub const SECRET_REFERENCE: &str = "${secret:";

/// Returns the secret that a value of a run's configuration refers to, if the whole value is `${secret:NAME}`.
pub fn secret_reference(value: &str) -> Option<&str> {
    value.trim().strip_prefix(SECRET_REFERENCE)?.strip_suffix('}')
}

impl RunOptions {
    /// Returns the names of the secrets that a run with these options and this configuration refers to.
    pub fn secret_names(&self, configuration: &BTreeMap<String, String>) -> BTreeSet<String> {
        let stated = self.secret_env.values().chain(self.secret_files.values()).map(String::as_str);
        stated
            .chain(configuration.values().filter_map(|value| secret_reference(value)))
            .map(Into::into)
            .collect()
    }
}

impl Job {
    /// Returns the names of the secrets that the job refers to.
    pub fn secret_names(&self) -> BTreeSet<String> {
        let mut names = self.options.secret_names(&self.spec.configuration);
        names.extend(self.application_credential());
        names
    }

    /// Returns each setting, variable and file through which the job gets a secret, with that secret's name.
    pub(crate) fn secret_references(&self) -> Vec<(String, String)> {
        let settings = self.spec.configuration.iter().filter_map(|(key, value)| {
            // A program knows a variable by its own name, and not by the key that sets it.
            let variable = key.strip_prefix("containerized.").and_then(|rest| rest.split_once(".env."));
            let key = variable.map_or(key.as_str(), |(_, name)| name);
            Some((key.to_owned(), secret_reference(value)?.to_owned()))
        });
        settings.chain(self.options.secret_env.clone()).chain(self.options.secret_files.clone()).collect()
    }

    /// True if the job gets a secret, so that its output and Flink's responses must be masked.
    pub fn has_secrets_to_hide(&self) -> bool {
        !self.secret_references().is_empty()
    }

    /// True if a Flink cluster has the job, so that its owner only monitors it.
    pub(crate) fn is_on_flink(&self) -> bool {
        self.kind == JobKind::SessionJob && self.is_created()
    }
}
