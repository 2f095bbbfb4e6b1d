//! Names what a live process can find wrong with itself, and reports in its registration.

use std::collections::BTreeMap;
use std::fmt;

use super::node::Node;
use crate::record::{Engine, Job, JobKind, LaunchKey};

/// A key of [`Node::faults`]. Later releases may write others, which are shown and have no further effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fault(std::borrow::Cow<'static, str>);

impl Fault {
    /// The Java of engine `process` does not start.
    pub const JAVA: Self = Self::named("java");
    /// `bin/flink`, which submits jobs to a session cluster, does not start.
    pub const FLINK_CLIENT: Self = Self::named("flink-client");
    /// The host allows no sandbox that hides the keys of a secured cluster. The node takes no job at all.
    pub const SANDBOX: Self = Self::named("sandbox");
    /// A dispatcher reaches none of the nodes.
    pub const NODES_UNREACHABLE: Self = Self::named("nodes-unreachable");

    const fn named(name: &'static str) -> Self {
        Self(std::borrow::Cow::Borrowed(name))
    }

    /// The installation of this line of Flink, such as `1.20`, does not start the processes of applications.
    pub fn flink(line: &str) -> Self {
        Self(format!("flink-{line}").into())
    }

    /// That installation has the plugin of an earlier release, and so starts no applications.
    pub fn old_plugin(line: &str) -> Self {
        Self(format!("plugin-{line}").into())
    }

    /// Returns the name that records, listings and metrics use.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The program of a node with which a job starts. A node tests each, and takes no jobs for one that has failed its test.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Runtime {
    /// `engine.process.java`.
    Java,
    /// The `bin/flink` of `engine.flink.home`.
    FlinkClient,
    /// The installation of this line.
    Flink(String),
    /// The installation that is the node's default.
    DefaultFlink,
}

impl Runtime {
    /// Returns the fault that a failed test is reported as. `default_line` is the node's default line of Flink.
    pub fn fault(&self, default_line: Option<&str>) -> Option<Fault> {
        match self {
            Self::Java => Some(Fault::JAVA),
            Self::FlinkClient => Some(Fault::FLINK_CLIENT),
            Self::Flink(line) => Some(Fault::flink(line)),
            Self::DefaultFlink => default_line.map(Fault::flink),
        }
    }
}

impl Job {
    /// True if Flink's scripts start the job with the run's `JAVA_HOME`, which may work where the node's test fails.
    pub fn has_own_java(&self) -> bool {
        let is_java_home =
            |key: &String| LaunchKey::of(key, Engine::Process) == Some(LaunchKey::Variable("JAVA_HOME"));
        self.spec.configuration.keys().any(is_java_home) && self.kind != JobKind::Process
    }

    /// Returns what the job's next attempt starts with, or `None` if the node's tests say nothing about that attempt.
    pub fn runtime(&self) -> Option<Runtime> {
        match &self.kind {
            JobKind::Process => Some(Runtime::Java),
            // The next owner only follows a job that the cluster has.
            JobKind::SessionJob => (!self.is_created()).then_some(Runtime::FlinkClient),
            _ => {
                Some(self.flink_line().map_or(Runtime::DefaultFlink, |line| Runtime::Flink(line.to_owned())))
            }
        }
    }
}

impl Node {
    /// Returns the cause and the remedy of a fault, if the process reports it.
    pub fn fault(&self, fault: &Fault) -> Option<String> {
        self.faults.get(fault.as_str()).cloned()
    }

    /// Returns the faults that keep jobs from the node. A Java that is not installed counts only if `java_is_needed`: a
    /// cluster without any Java places its jobs, so that they fail with a message.
    pub(crate) fn failed_tests(&self, java_is_needed: bool) -> BTreeMap<String, String> {
        let mut faults = self.faults.clone();
        // An old plugin keeps the same jobs away as a Flink that does not start.
        for (name, text) in faults.clone() {
            if let Some(line) = name.strip_prefix("plugin-") {
                faults.entry(Fault::flink(line).to_string()).or_insert(text);
            }
        }
        let counts_java = java_is_needed || self.java.is_some();
        faults.retain(|name, _| {
            name.starts_with("flink-")
                || name == Fault::SANDBOX.as_str()
                || (name == Fault::JAVA.as_str() && counts_java)
        });
        faults
    }

    /// Records a fault with one line that has its cause and its remedy, or clears it. The line continues a sentence whose
    /// subject is the process, as in "cannot start Java: ...". Every viewer can read it.
    pub fn set_fault(&mut self, fault: &Fault, text: Option<&str>) {
        match text {
            Some(text) => self.faults.insert(fault.to_string(), text.to_owned()),
            None => self.faults.remove(fault.as_str()),
        };
    }
}
