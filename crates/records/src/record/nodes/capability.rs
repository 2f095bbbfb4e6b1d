//! Describes what a node can do, and what a package, a JAR or a job requires of its node.
//!
//! Both are lists of names in a record's `extra`, which earlier releases preserve when they rewrite the record. A node
//! of such a release advertises none.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::node::Node;
use crate::record::{Engine, Jar, Job, JobRole, LaunchKey, SCHEDULE_VARIABLES, Unit};

/// A feature that not every node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capability(&'static str);

impl Capability {
    /// Applies a run's JVM options under engine `process`.
    pub const JVM_OPTIONS: Self = Self("jvm-options");
    /// Passes the keys of a run that Metastore does not read as system properties, under engine `process`.
    pub const SYSTEM_PROPERTIES: Self = Self("system-properties");
    /// Applies a run's environment variables under engine `process`.
    pub const ENVIRONMENT: Self = Self("environment");
    /// Applies a run's JVM options and environment variables to Flink's client. Requires `engine.flink.home`.
    pub const FLINK_CLIENT: Self = Self("flink-client");
    /// Preserves the executable bits and empty directories of a package.
    pub const FILE_MODES: Self = Self("file-modes");
    /// Applies a JAR's launch attributes and puts its nested JARs on the class path.
    pub const JAR_LAUNCH: Self = Self("jar-launch");
    /// Of a dispatcher: records the requirements of the jobs that it admits, and places them accordingly.
    pub const PLACEMENT: Self = Self("placement");
    /// Writes the [index entries](crate::index) of the jobs and runs that it changes.
    pub const INDEXES: Self = Self("indexes");
    /// Applies a run's memory, CPUs, time limit and node labels. A dispatcher with it also knows priorities and quotas.
    pub const RESOURCES: Self = Self("resources");
    /// Passes secrets to a job.
    pub const SECRETS: Self = Self("secrets");
    /// Records the checkpoints and takes the savepoints of a Flink job. A dispatcher with it reconciles deployments.
    pub const DEPLOYMENTS: Self = Self("deployments");
    /// Admits the runs of schedules.
    pub const SCHEDULES: Self = Self("schedules");
    /// Runs the processes of Flink applications. A node also advertises `flink-LINE` for each of its installations.
    pub const FLINK_APPLICATIONS: Self = Self("flink-applications");
    /// Submits a SQL script or a PyFlink program to a session cluster.
    pub const FLINK_SCRIPTS: Self = Self("flink-scripts");
    /// Lists and prunes the state directory, if it has one. A dispatcher with it decides what is pruned.
    pub const PRUNING: Self = Self("pruning");
    /// Samples the Flink jobs of deployments, and records their problems.
    pub const SAMPLES: Self = Self("samples");
    /// Keeps its jobs when it is cordoned, and until the deadline of a drain.
    pub const CORDON: Self = Self("cordon");
    /// Leaves its jobs running when its process restarts, and reattaches to them.
    pub const REATTACH: Self = Self("reattach");
    /// Knows the standby TaskManagers of applications. A dispatcher with it also starts the next generation early.
    pub const STANDBY: Self = Self("standby");
    /// Can hold back the job of an application: each installation of Flink has a plugin for that, and no fixed port.
    pub const HELD_JOBS: Self = Self("held-jobs");
    /// Rescales single operators. A dispatcher with it also runs applications of more than 30 TaskManagers.
    pub const AUTOSCALING: Self = Self("autoscaling");
    /// Records the team that owns a package. A dispatcher with it enforces teams, and accepts the sessions of logins.
    pub const TEAMS: Self = Self("teams");
    /// Lets an application read the state of another job, and keeps it out of the directory of a deleted deployment.
    /// A dispatcher with it passes both on to the jobs.
    pub const START_STATE: Self = Self("start-state");
    /// Of a dispatcher: ties people to their accounts, derives the rights of sessions, and checks a run before its uploads.
    pub const IDENTITIES: Self = Self("identities");
    /// Puts the files of a run into its working directory. A dispatcher with it passes them on to TaskManagers.
    pub const FILES: Self = Self("files");
    /// Checks an application without starting its job: each installation of Flink has a plugin for that.
    pub const CHECKS: Self = Self("checks");
    /// Of a dispatcher: admits such checks, and gives an application the slots of its graph.
    pub const GRAPHS: Self = Self("graphs");
    /// Knows the processes of an application that are started before those which they replace.
    pub const REPLACEMENTS: Self = Self("replacements");
    /// As a dispatcher, takes due times from the calendar of the majority, and not from its own clock.
    pub const CALENDAR: Self = Self("calendar");
    /// Runs standby JobManagers: each installation of Flink has a plugin for that, and no fixed port.
    pub const STANDBY_JOB_MANAGERS: Self = Self("standby-jobmanagers");
    /// Of a dispatcher: leaves it to the scheduler whether a standby JobManager keeps its capacity.
    pub const YIELDING_STANDBYS: Self = Self("yielding-standbys");
    /// Keeps the ports of Flink applications within `engine.flink.listen-range`. No job requires it.
    pub const PORT_RANGE: Self = Self("port-range");
    /// Spreads the copies of what a submission brings over hosts and zones.
    pub const SPREAD_COPIES: Self = Self("spread-copies");
    /// Notifies the nodes of each package that it changes. A dispatcher with it also assigns the replacements of lost copies.
    pub const PACKAGE_NOTICES: Self = Self("package-notices");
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Capabilities(BTreeSet<String>);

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
        self.set_capabilities(self.capabilities().with(capabilities));
    }
}

impl Unit {
    /// Adds to the package's requirements.
    pub fn require(&mut self, capabilities: impl Into<Capabilities>) {
        self.set_requirements(self.requirements().with(capabilities));
    }
}

impl Jar {
    /// Adds to the JAR's requirements.
    pub fn require(&mut self, capabilities: impl Into<Capabilities>) {
        self.set_requirements(self.requirements().with(capabilities));
    }
}

impl Job {
    /// Returns the capabilities that the job's next owner needs. Those of its configuration are derived rather than
    /// stored, so they also apply to a job that a dispatcher of an earlier release admitted.
    pub fn requirements(&self) -> Capabilities {
        let (engine, options) = (self.spec.engine, self.options());
        let mut required: Capabilities =
            options.needs_resources().then_some(Capability::RESOURCES).into_iter().collect();
        let scaling = self.scaling();
        if scaling.policy.is_some() || scaling.is_active() {
            required.insert(Capability::AUTOSCALING);
        }
        if !options.files.is_empty() {
            required.insert(Capability::FILES);
        }
        if self.role().is_flink_process() {
            // A node that has these has every earlier capability.
            required.merge([Capability::RESOURCES, Capability::FLINK_APPLICATIONS].into_iter().collect());
            let application = self.application();
            if application.as_ref().is_some_and(|it| it.standby > 0) {
                required.insert(Capability::STANDBY);
            }
            match self.role() {
                JobRole::Standby(_) => required.insert(Capability::STANDBY_JOB_MANAGERS),
                JobRole::Check => required.insert(Capability::CHECKS),
                JobRole::HeldJob => required.insert(Capability::HELD_JOBS),
                JobRole::Process | JobRole::SessionJob | JobRole::JobManager | JobRole::TaskManager => {}
            }
            if !self.readable_state().is_empty() || self.state_name().is_some() {
                required.insert(Capability::START_STATE);
            }
            let version = application.map_or_else(|| Some(self.task_manager()?.version), |it| it.version);
            version.inspect(|line| required.insert_flink(line));
            return required;
        }
        if engine == Engine::Flink && self.membership().is_some() {
            required.insert(Capability::DEPLOYMENTS);
        }
        if self.is_on_flink() {
            return required;
        }
        required.merge(self.stored_requirements());
        if !options.secret_names(&self.spec.configuration).is_empty() {
            required.insert(Capability::SECRETS);
        }
        let has_files = !options.secret_files.is_empty() || !options.files.is_empty();
        if engine == Engine::Flink && (has_files || !options.secret_env.is_empty()) {
            required.insert(Capability::FLINK_CLIENT);
        }
        for (key, value) in &self.spec.configuration {
            match (LaunchKey::of(key, engine), engine) {
                (None | Some(LaunchKey::NoEffect), _) => {}
                (Some(LaunchKey::JvmOptions { .. }), _) if value.trim().is_empty() => {}
                // A schedule sets them for every run, and must also work where a JobManager runs main().
                (Some(LaunchKey::Variable(name)), Engine::Flink)
                    if SCHEDULE_VARIABLES.contains(&name) && options.labels.contains_key("schedule") => {}
                (Some(_), Engine::Flink) => required.insert(Capability::FLINK_CLIENT),
                (Some(LaunchKey::JvmOptions { .. }), _) => required.insert(Capability::JVM_OPTIONS),
                (Some(LaunchKey::Variable(_)), _) => required.insert(Capability::ENVIRONMENT),
            }
        }
        required
    }

    /// Adds to the job's requirements.
    pub fn require(&mut self, capabilities: impl Into<Capabilities>) {
        self.set_stored_requirements(self.stored_requirements().with(capabilities));
    }
}
