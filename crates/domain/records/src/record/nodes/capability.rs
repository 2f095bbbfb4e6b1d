//! Describes what a node can do, and what a job requires of its node.
//!
//! A capability depends on the node's configuration, or is new in this release. What every process of the previous
//! release can do needs none: `migrations::capabilities` retires its name.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{Hash, Hasher};

use serde::{Serialize, Serializer};

use super::node::Node;
use crate::record::{Engine, Job, LaunchKey, SCHEDULE_VARIABLES};

/// A feature that not every node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capability(&'static str);

impl Capability {
    /// Passes the keys of a run that Metastore does not read as system properties, under engine `process`.
    /// Never retire it: a stored run without this requirement passes none.
    pub const SYSTEM_PROPERTIES: Self = Self("system-properties");
    /// Applies a run's JVM options and environment variables to Flink's client. Requires `engine.flink.home`.
    pub const FLINK_CLIENT: Self = Self("flink-client");
    /// Runs the processes of Flink applications. A node also advertises `flink-LINE` for each of its installations.
    pub const FLINK_APPLICATIONS: Self = Self("flink-applications");
    /// Submits a SQL script or a PyFlink program to a session cluster.
    pub const FLINK_SCRIPTS: Self = Self("flink-scripts");
    /// Leaves its jobs running when its process restarts, and reattaches to them.
    pub const REATTACH: Self = Self("reattach");
    /// Can hold back the job of an application: each installation of Flink has the current plugin, and no fixed port.
    pub const HELD_JOBS: Self = Self("held-jobs");
    /// Checks an application without starting its job: each installation of Flink has the current plugin, and no fixed JVM port.
    pub const CHECKS: Self = Self("checks");
    /// Runs standby JobManagers: each installation of Flink has the current plugin, and no fixed port.
    pub const STANDBY_JOB_MANAGERS: Self = Self("standby-jobmanagers");
    /// Keeps the ports of Flink applications within `engine.flink.listen-range`. No job requires it.
    pub const PORT_RANGE: Self = Self("port-range");

    /// Returns the name that records and listings use.
    pub fn as_str(self) -> &'static str {
        self.0
    }
}

/// A set of capability names. It keeps the names that only later releases know.
#[derive(Debug, Clone, Default)]
pub struct Capabilities {
    pub(crate) names: BTreeSet<String>,
    /// The stored names of former capabilities. They are written back, and are otherwise ignored.
    pub(crate) retired: Vec<&'static str>,
}

impl PartialEq for Capabilities {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names
    }
}

impl Eq for Capabilities {}

impl Hash for Capabilities {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.names.hash(state);
    }
}

impl Serialize for Capabilities {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.names().chain(self.retired.iter().copied()).collect::<BTreeSet<_>>().serialize(serializer)
    }
}

impl Capabilities {
    pub(in crate::record) fn has_nothing_to_store(&self) -> bool {
        self.names.is_empty() && self.retired.is_empty()
    }

    /// Returns the set that listings show. It lacks the retired names, which every process has.
    #[must_use]
    pub fn without_retired(&self) -> Self {
        Self { names: self.names.clone(), retired: Vec::new() }
    }

    /// Returns true if the set has this capability.
    pub fn contains(&self, capability: Capability) -> bool {
        self.names.contains(capability.as_str())
    }

    /// Returns true if the set has every capability of `required`.
    pub fn covers(&self, required: &Self) -> bool {
        self.names.is_superset(&required.names)
    }

    /// Returns true if the set has no capability.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the names in ascending order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// Adds one capability.
    pub fn insert(&mut self, capability: Capability) {
        self.names.insert(capability.as_str().to_owned());
    }

    /// Adds every capability of `other`.
    pub fn merge(&mut self, other: Self) {
        self.names.extend(other.names);
    }

    /// Adds the capability of a node that runs applications on a line of Flink, such as `1.20`.
    pub fn insert_flink(&mut self, line: &str) {
        self.insert(Capability::FLINK_APPLICATIONS);
        self.names.insert(format!("flink-{line}"));
    }
}

impl FromIterator<Capability> for Capabilities {
    fn from_iter<T: IntoIterator<Item = Capability>>(all: T) -> Self {
        let names = all.into_iter().map(|capability| capability.as_str().to_owned()).collect();
        Self { names, retired: Vec::new() }
    }
}

impl From<Capability> for Capabilities {
    fn from(capability: Capability) -> Self {
        Self::from_iter([capability])
    }
}

/// The names in alphabetical order, separated by commas.
impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names.iter().map(String::as_str).collect::<Vec<_>>().join(","))
    }
}

impl Node {
    /// Adds to the capabilities that the node advertises.
    pub fn advertise(&mut self, capabilities: impl Into<Capabilities>) {
        self.capabilities.merge(capabilities.into());
    }
}

impl Job {
    /// Returns the capabilities that the job's next owner needs.
    pub fn requirements(&self) -> Capabilities {
        let mut required = Capabilities::default();
        if self.kind.is_flink_process() {
            required.insert(Capability::FLINK_APPLICATIONS);
            if self.kind.is_standby() {
                required.insert(Capability::STANDBY_JOB_MANAGERS);
            } else if self.kind.is_check() {
                required.insert(Capability::CHECKS);
            } else if self.hold().is_some() {
                required.insert(Capability::HELD_JOBS);
            }
            if let Some(line) = self.flink_line() {
                required.insert_flink(line);
            }
        } else if !self.is_on_flink() {
            required.merge(self.requires.clone());
            if self.spec.engine == Engine::Flink && self.needs_flink_client() {
                required.insert(Capability::FLINK_CLIENT);
            }
        }
        required
    }

    /// True if main() has files, variables or JVM options, which it cannot get where a JobManager runs it.
    fn needs_flink_client(&self) -> bool {
        let options = &self.options;
        let is_launch_setting = |(key, value): (&String, &String)| match LaunchKey::of(key, Engine::Flink) {
            None | Some(LaunchKey::NoEffect) => false,
            Some(LaunchKey::JvmOptions { .. }) => !value.trim().is_empty(),
            // A schedule sets its variables for every run, and must also work where a JobManager runs main().
            Some(LaunchKey::Variable(name)) => {
                !(SCHEDULE_VARIABLES.contains(&name) && options.labels.contains_key("schedule"))
            }
        };
        !options.secret_files.is_empty()
            || !options.files.is_empty()
            || !options.secret_env.is_empty()
            || self.spec.configuration.iter().any(is_launch_setting)
    }

    /// Adds to the job's requirements.
    pub fn require(&mut self, capabilities: impl Into<Capabilities>) {
        self.requires.merge(capabilities.into());
    }
}
