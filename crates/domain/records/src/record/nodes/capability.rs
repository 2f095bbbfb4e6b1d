//! Describes what a node can do, and what a job requires of its node.
//!
//! A capability depends on the node's configuration, or is new in this release. What every process of the previous
//! release can do needs none.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use super::node::Node;
use crate::record::{Engine, Job, JobRole, LaunchKey, SCHEDULE_VARIABLES};

/// The former capabilities, which every process has. Stored records may still require them, so reading a set drops them.
/// [`Node::advertise`] writes them for release 0.6.0, which checks them.
const RETIRED: [&str; 25] = [
    "autoscaling",
    "calendar",
    "cordon",
    "deployments",
    "environment",
    "file-modes",
    "files",
    "graphs",
    "identities",
    "indexes",
    "jar-launch",
    "jvm-options",
    "package-notices",
    "placement",
    "pruning",
    "replacements",
    "resources",
    "samples",
    "schedules",
    "secrets",
    "spread-copies",
    "standby",
    "start-state",
    "teams",
    "yielding-standbys",
];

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
    /// Searches the state directory for what earlier deployments of a name have left.
    pub const EARLIER_STATE: Self = Self("earlier-state");
    /// Runs a class of a package, for a job that has no JAR of its own.
    pub const PACKAGE_CLASSES: Self = Self("package-classes");
    /// Of a dispatcher: keeps the ledgers of schedules, and follows them in a backfill.
    pub const LEDGERS: Self = Self("ledgers");

    /// Returns the name that records and listings use.
    pub fn as_str(self) -> &'static str {
        self.0
    }
}

/// A set of capability names. It keeps the names that only later releases know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Capabilities(BTreeSet<String>);

impl<'de> Deserialize<'de> for Capabilities {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut names = BTreeSet::<String>::deserialize(deserializer)?;
        names.retain(|name| !RETIRED.contains(&name.as_str()));
        Ok(Self(names))
    }
}

impl Capabilities {
    /// Returns true if the set has this capability.
    pub fn contains(&self, capability: Capability) -> bool {
        self.0.contains(capability.as_str())
    }

    /// Returns true if the set has every capability of `required`.
    pub fn covers(&self, required: &Self) -> bool {
        self.0.is_superset(&required.0)
    }

    /// Returns true if the set has no capability.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names in ascending order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Adds one capability.
    pub fn insert(&mut self, capability: Capability) {
        self.0.insert(capability.as_str().to_owned());
    }

    /// Adds every capability of `other`.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Adds the capability of a node that runs applications on a line of Flink, such as `1.20`.
    pub fn insert_flink(&mut self, line: &str) {
        self.insert(Capability::FLINK_APPLICATIONS);
        self.0.insert(format!("flink-{line}"));
    }

    fn with(mut self, other: impl Into<Self>) -> Self {
        self.merge(other.into());
        self
    }
}

impl FromIterator<Capability> for Capabilities {
    fn from_iter<T: IntoIterator<Item = Capability>>(all: T) -> Self {
        Self(all.into_iter().map(|capability| capability.as_str().to_owned()).collect())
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
        f.write_str(&self.0.iter().map(String::as_str).collect::<Vec<_>>().join(","))
    }
}

impl Node {
    /// Adds to the capabilities that the node advertises.
    pub fn advertise(&mut self, capabilities: impl Into<Capabilities>) {
        let mut all = self.capabilities().with(capabilities);
        // Release 0.6.0 leaves a share of the schedules to every process that has `schedules`.
        let retired = RETIRED.into_iter().filter(|name| *name != "schedules" || self.is_dispatcher());
        all.0.extend(retired.map(str::to_owned));
        self.set_capabilities(all);
    }
}

impl Job {
    /// Returns the capabilities that the job's next owner needs.
    pub fn requirements(&self) -> Capabilities {
        let mut required = Capabilities::default();
        if self.role().is_flink_process() {
            required.insert(Capability::FLINK_APPLICATIONS);
            match self.role() {
                JobRole::Standby(_) => required.insert(Capability::STANDBY_JOB_MANAGERS),
                JobRole::Check => required.insert(Capability::CHECKS),
                JobRole::HeldJob => required.insert(Capability::HELD_JOBS),
                JobRole::Process | JobRole::SessionJob | JobRole::JobManager | JobRole::TaskManager => {}
            }
            let version =
                self.application().map_or_else(|| Some(self.task_manager()?.version), |it| it.version);
            version.inspect(|line| required.insert_flink(line));
        } else if !self.is_on_flink() {
            required.merge(self.stored_requirements());
            if self.spec.engine == Engine::Flink && self.needs_flink_client() {
                required.insert(Capability::FLINK_CLIENT);
            }
        }
        required
    }

    /// True if main() has files, variables or JVM options, which it cannot get where a JobManager runs it.
    fn needs_flink_client(&self) -> bool {
        let options = self.options();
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
        self.set_stored_requirements(self.stored_requirements().with(capabilities));
    }
}
