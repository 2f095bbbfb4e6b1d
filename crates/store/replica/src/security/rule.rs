//! Defines the conditions that a certificate must meet besides being valid.

use server_runtime::ConfigError;
use tls_kit::{Identity, Role};

use crate::config::ReplicaOptions;

/// The allowed role, common names and hosts. An empty list allows all.
#[derive(Clone)]
pub(super) struct Rule {
    role: Option<Role>,
    names: Vec<String>,
    hosts: Vec<String>,
}

impl Rule {
    /// Builds the rule for clients. It requires no role, because roles are checked for each request.
    pub(super) fn for_clients(options: &ReplicaOptions) -> Result<Self, ConfigError> {
        let rule = Self {
            role: None,
            names: options.tls.client_names.clone(),
            hosts: options.tls.client_hosts.clone(),
        };
        rule.with_one_list("tls.client.allowed-cns", "tls.client.allowed-hosts")
    }

    /// Builds the rule for incoming and outgoing peer connections.
    pub(super) fn for_peers(options: &ReplicaOptions) -> Result<Self, ConfigError> {
        let role = options.security.enable.then_some(Role::Replica);
        let rule =
            Self { role, names: options.tls.peer_names.clone(), hosts: options.tls.peer_hosts.clone() };
        rule.with_one_list("tls.peer.allowed-cns", "tls.peer.allowed-hosts")
    }

    fn with_one_list(self, names_key: &'static str, hosts_key: &str) -> Result<Self, ConfigError> {
        if self.names.is_empty() || self.hosts.is_empty() {
            return Ok(self);
        }
        Err(ConfigError::invalid(
            names_key,
            format!("cannot be combined with {hosts_key}; remove one of them"),
        ))
    }

    /// False if every certificate of the CA passes.
    pub(super) fn restricts(&self) -> bool {
        self.role.is_some() || !self.names.is_empty() || !self.hosts.is_empty()
    }

    pub(super) fn check(&self, identity: &Identity) -> Result<(), String> {
        if let Some(role) = self.role {
            identity.require_role(&[role])?;
        }
        if !self.names.is_empty() && !self.names.contains(&identity.common_name) {
            return Err(format!("the certificate's common name {:?} is not allowed", identity.common_name));
        }
        if !self.hosts.is_empty() && !self.hosts.iter().any(|host| identity.covers(host)) {
            return Err(format!(
                "the certificate is valid for {:?}, but for no allowed host",
                identity.hosts()
            ));
        }
        Ok(())
    }
}
