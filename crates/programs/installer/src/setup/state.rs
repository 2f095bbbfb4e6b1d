//! Defines `cluster.json`: the processes, the users, and every certificate that was issued.

use std::path::PathBuf;

use clap::ValueEnum;
use ctl_client::exit::Failure;
use serde::{Deserialize, Serialize};
use tls_kit::Role;

use super::upgrade;

/// The name of the file in the cluster directory.
pub(crate) const FILE: &str = "cluster.json";
/// The default directories on the hosts.
pub(crate) const SECRETS_DIR: &str = "/etc/metastore/secrets";
pub(crate) const DATA_DIR: &str = "/var/lib/metastore";
const VERSION: u32 = 1;
/// The limit of a common name in X.509.
const MAX_NAME_LENGTH: usize = 64;

/// The content of `cluster.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct State {
    v: u32,
    /// Where the hosts keep the directories of their processes.
    pub secrets_dir: PathBuf,
    /// Where the hosts keep the data of their processes.
    pub data_dir: PathBuf,
    /// Additional DNS names and IP addresses in the dispatchers' certificates.
    pub rest_names: Vec<String>,
    /// The same in the replicas' certificates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub store_names: Vec<String>,
    /// The numbers of the trusted CAs, oldest first. There are two during a rotation.
    pub trusted: Vec<u32>,
    /// The number of the CA that signs.
    pub signer: u32,
    /// True if new nodes get a range for Flink's ports.
    pub limits_flink_ports: bool,
    pub processes: Vec<Process>,
    pub users: Vec<User>,
    /// Oldest first. Entries are never removed, so that a name is not reused by accident.
    pub certificates: Vec<Certificate>,
}

/// The role of `metastored`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A member of the store.
    Replica,
    /// Serves the REST API.
    Dispatcher,
    /// A node, which runs jobs and keeps packages.
    Jobmaster,
}

impl Kind {
    /// In the order in which a cluster starts.
    pub(crate) const ALL: [Self; 3] = [Self::Replica, Self::Dispatcher, Self::Jobmaster];

    pub(crate) fn of_role(role: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == role)
    }

    /// The role with which a name such as `replica-1` starts.
    pub(crate) fn of_process(name: &str) -> Option<Self> {
        Self::of_role(name.split_once('-')?.0)
    }

    /// The client, REST or node port of a host's first process of this role.
    pub(crate) fn default_port(self) -> u16 {
        match self {
            Self::Replica => 2379,
            Self::Dispatcher => 8081,
            Self::Jobmaster => 8092,
        }
    }

    /// The name of the subcommand of `metastored`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Dispatcher => "dispatcher",
            Self::Jobmaster => "jobmaster",
        }
    }

    pub(crate) fn role(self) -> Role {
        match self {
            Self::Replica => Role::Replica,
            Self::Dispatcher => Role::Dispatcher,
            Self::Jobmaster => Role::Node,
        }
    }
}

/// A process of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Process {
    /// The process's `node.name`, such as `replica-1`.
    pub name: String,
    /// The role that the process runs as.
    pub kind: Kind,
    /// A DNS name or an IP address; IPv6 is in brackets.
    pub host: String,
    /// The client, REST or node port.
    pub port: u16,
    /// A replica's peer port, or the node port of a dispatcher that runs jobs.
    pub second_port: Option<u16>,
}

impl Process {
    /// Returns `HOST:PORT` for [`Self::port`].
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// True for a node, and for a dispatcher that is also one.
    pub fn runs_jobs(&self) -> bool {
        self.kind == Kind::Jobmaster || (self.kind == Kind::Dispatcher && self.second_port.is_some())
    }

    /// Returns `HOST:PORT` for the second port, if the process has one.
    pub fn second_address(&self) -> Option<String> {
        self.second_port.map(|port| format!("{}:{port}", self.host))
    }
}

/// What a user's certificate allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum UserRole {
    /// Read through the REST API.
    Viewer,
    /// Also submit runs, and change the user's own runs, jobs and packages.
    Submitter,
    /// Full access to the store and the REST API.
    Admin,
    /// Act as the store user of the same name, without access to the REST API.
    StoreUser,
    /// Keep the high availability data of the Flink cluster whose high-availability.cluster-id is the name.
    Flink,
}

impl UserRole {
    pub(crate) fn role(self) -> Option<Role> {
        match self {
            Self::Viewer => Some(Role::Viewer),
            Self::Submitter => Some(Role::Submitter),
            Self::Admin => Some(Role::Admin),
            Self::StoreUser => None,
            Self::Flink => Some(Role::Flink),
        }
    }
}

/// A person or an application that has a certificate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct User {
    pub name: String,
    pub role: UserRole,
}

/// An issued certificate.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Certificate {
    pub name: String,
    /// Empty for a store user.
    pub role: String,
    /// Hexadecimal.
    pub serial: String,
    /// The number of its CA.
    pub ca: u32,
    /// Seconds since the Unix epoch.
    pub not_after: u64,
    pub revoked: bool,
}

impl Default for State {
    fn default() -> Self {
        Self::new(SECRETS_DIR.into(), DATA_DIR.into(), Vec::new())
    }
}

impl State {
    pub(crate) fn new(secrets_dir: PathBuf, data_dir: PathBuf, rest_names: Vec<String>) -> Self {
        let (trusted, processes, users, certificates) = Default::default();
        Self {
            v: VERSION,
            secrets_dir,
            data_dir,
            rest_names,
            store_names: Vec::new(),
            trusted,
            signer: 1,
            limits_flink_ports: false,
            processes,
            users,
            certificates,
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let damaged = |error: serde_json::Error| format!("{error}; restore the directory from a backup");
        let mut value: serde_json::Value = serde_json::from_slice(bytes).map_err(damaged)?;
        if value["v"].as_u64().is_some_and(|version| version > VERSION.into()) {
            return Err("a newer metactl wrote the file; use that version".to_owned());
        }

        upgrade::convert_state(&mut value);
        serde_json::from_value(value).map_err(damaged)
    }

    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(move |process| process.kind == kind)
    }

    /// Unlists the processes of these names, and revokes their certificates.
    pub(crate) fn remove(&mut self, names: &[String]) {
        self.processes.retain(|process| !names.contains(&process.name));
        for certificate in self.certificates.iter_mut().filter(|it| names.contains(&it.name)) {
            certificate.revoked = true;
        }
    }

    /// The names of all processes and users.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &String> {
        self.processes.iter().map(|process| &process.name).chain(self.users.iter().map(|user| &user.name))
    }

    /// The certificate that was last issued to `name`.
    pub(crate) fn latest(&self, name: &str) -> Option<&Certificate> {
        self.certificates.iter().rfind(|certificate| certificate.name == name)
    }

    pub(crate) fn is_revoked(&self, name: &str) -> bool {
        self.latest(name).is_some_and(|latest| latest.revoked)
    }

    /// Fails unless `name` is unused, and valid as a common name and as a directory name.
    pub(crate) fn check_new_name(&self, name: &str) -> Result<(), Failure> {
        let is_valid = name.len() <= MAX_NAME_LENGTH
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|char| char.is_ascii_alphanumeric() || "._-@".contains(char));
        if !is_valid {
            return Err(Failure::usage(format!(
                "the name {name:?} is invalid: use up to {MAX_NAME_LENGTH} letters, digits and . _ - @, and start \
                 with a letter or a digit"
            )));
        }
        if self.holders().any(|holder| holder == name) {
            let text =
                format!("{name} already exists: choose another name, or run 'cluster cert renew {name}'");
            return Err(Failure::new(ctl_client::exit::CONFLICT, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../testdata/cluster-v1.json");

    #[test]
    fn version_1_loads_and_a_newer_version_is_rejected() {
        let state = State::parse(STORED.as_bytes()).unwrap();
        assert_eq!(state.holders().collect::<Vec<_>>(), ["replica-1", "dispatcher-1", "admin"]);
        assert_eq!(state.processes[0].second_address().unwrap(), "10.0.0.1:2380");
        assert_eq!(state.latest("admin").unwrap().serial, "1f03");
        let newer = STORED.replace("\"v\": 1", "\"v\": 2");
        assert!(State::parse(newer.as_bytes()).unwrap_err().contains("a newer metactl"));
    }
}
